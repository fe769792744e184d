//! Finds all that cannot move, before anything does. Millpond itself judges options and indexes: the
//! check creates them in the database `config`, which no change stream covers.

use super::{
    changes::{Changes, Position},
    checkpoint::Checkpoint,
    server::{Server, Sides, code, split},
    shape::{self, Shape, Transfer, holds_documents, is_selected, name_of},
    users,
};
use crate::{
    error::{Error, Result, unless_refused},
    runner::{Findings, finding},
};
use bson::{Bson, Document, doc, oid::ObjectId};
use millpond_migration::Finding;

/// The number of documents from which copying them during the cut-over is worth a warning.
const LONG_PAUSE_DOCUMENTS: i64 = 10_000;
const TRIALS: &str = "config";

pub(super) async fn check(sides: Sides<'_>) -> Result<Findings> {
    let (Sides { source, target, runner, .. }, mut found) = (sides, Findings::default());
    Changes::open(source, &Position::At(source.time().await?)).await?;
    let shapes = Shape::all(source, &runner.selection).await?;
    if shapes.is_empty() {
        return Err(Error::fatal("no collection is selected", "check the address, and --include"));
    }
    let owned = runner.load::<Checkpoint>().await?.unwrap_or_default().collections;
    let (topics, mut documents) = (runner.plain_topics().await?, 0);
    let mut trial =
        Trial { sides, name: format!("migrationCheck{}", ObjectId::new()), tried: Vec::new() };
    for shape in &shapes {
        let name = &shape.name;
        found.errors.extend(trial.refusals(shape).await?.into_iter().map(|why| finding(name, why)));
        if topics.contains(name) {
            found.errors.push(finding(name, "Millpond has a topic of this name"));
        }
        match holds_documents(target, name).await {
            Ok(true) if !owned.contains_key(name) => {
                found.errors.push(finding(name, "Millpond has documents under this name already"));
            }
            Err(error) if error.is_transient => return Err(error),
            Err(error) => found.errors.push(finding(name, error.message)),
            Ok(_) => {}
        }
        let count = if shape.transfer() == Transfer::None { 0 } else { source.count(name).await? };
        documents += count;
        if shape.transfer() == Transfer::AtCutover && count >= LONG_PAUSE_DOCUMENTS {
            let text = format!(
                "its {count} documents are copied during the cut-over, which prolongs the pause"
            );
            found.warnings.push(finding(name, text));
        }
    }
    found.summary = format!("{} collections with about {documents} documents", shapes.len());
    if !runner.selection.skips_access {
        check_users(sides, &mut found).await?;
    }
    let all = shape::list(source).await?;
    let names = Vec::from_iter(all.iter().flat_map(|(name, _)| [split(name).0, name]));
    let idle = runner.selection.idle_patterns(&names);
    found.warnings.extend(idle.map(|it| finding(it, "matches no database and no collection")));
    let staying =
        all.iter().map(|(name, _)| name.as_str()).find(|it| !is_selected(&runner.selection, it));
    found.warnings.extend(check_block(source, staying).await?);
    Ok(found)
}

/// Tries shapes at the target.
struct Trial<'a> {
    sides: Sides<'a>,
    /// The collection in [`TRIALS`] that takes each shape in turn.
    name: String,
    tried: Vec<(Shape, Vec<String>)>,
}

impl Trial<'_> {
    async fn refusals(&mut self, shape: &Shape) -> Result<Vec<String>> {
        let is_alike =
            |it: &&(Shape, _)| (&it.0.options, &it.0.indexes) == (&shape.options, &shape.indexes);
        if let Some((_, refusals)) = self.tried.iter().find(is_alike) {
            return Ok(refusals.clone());
        }
        let mut refusals = Vec::new();
        let mut note = |what: String, result: Result<Document>| match result {
            Err(error) if error.is_transient || error.is(code::UNAUTHORIZED) => Err(error),
            Err(error) => {
                refusals.push(format!("{what}: {}", error.message));
                Ok(())
            }
            Ok(_) => Ok(()),
        };
        let (target, name) = (self.sides.target, self.name.as_str());
        let mut create = doc! {"create": name};
        create.extend(shape.options.clone());
        // That database takes no validators, but each is also a filter.
        let filter = create.remove("validator").unwrap_or_else(|| Document::new().into());
        note("its options".into(), target.run(TRIALS, create).await)?;
        if shape.transfer() != Transfer::None {
            note(
                "its validator".into(),
                target.run(TRIALS, doc! {"find": name, "filter": filter}).await,
            )?;
        }
        for index in &shape.indexes {
            let create = doc! {"createIndexes": name, "indexes": [index]};
            note(format!("the index {}", name_of(index)), target.run(TRIALS, create).await)?;
        }
        unless_refused(target.run(TRIALS, doc! {"drop": name}).await)?;
        unless_refused(target.run(TRIALS, doc! {"purgeCollection": name}).await)?;
        self.tried.push((shape.clone(), refusals.clone()));
        Ok(refusals)
    }
}

async fn check_users(sides: Sides<'_>, found: &mut Findings) -> Result {
    let users = match users::read(sides).await {
        Err(error) if error.is(code::UNAUTHORIZED) => {
            let text = "cannot be read: give the role backup, or add --skip-users";
            found.errors.push(finding("users", text));
            return Ok(());
        }
        users => users?,
    };
    found.warnings.extend(users.warnings);
    found.summary += &format!(", and {} users", users.commands.len());
    for (database, command) in &users.commands {
        let name = command.get_str("createUser")?;
        let mut warn = |text| found.warnings.push(finding(format!("user {name}@{database}"), text));
        if !sides
            .target
            .run(database, doc! {"usersInfo": name})
            .await?
            .get_array("users")?
            .is_empty()
        {
            warn("exists at Millpond, and keeps the password and the roles that it has there");
        }
        let mut roles = command.get_array("roles")?.iter().filter_map(Bson::as_document);
        if roles.clone().any(|it| matches!(it.get_str("db"), Ok("local"))) {
            warn("needs the role readAnyDatabase to read the oplog");
        }
        if roles.any(|it| matches!(it.get_str("role"), Ok("root" | "restore"))) {
            warn("can write to MongoDB despite the block: stop its clients before the cut-over");
        }
    }
    Ok(())
}

/// Finds out whether the cut-over can block the writes of applications. `staying` is a collection
/// that does not move.
async fn check_block(source: &Server, staying: Option<&str>) -> Result<Option<Finding>> {
    let commands =
        unless_refused(source.run("admin", doc! {"listCommands": 1}).await)?.unwrap_or_default();
    let is_unknown =
        commands.get_document("commands").is_ok_and(|it| !it.contains_key("setUserWriteBlockMode"));
    let text = if is_unknown || !source.may("setUserWriteBlockMode").await? {
        Some("this server or this user cannot block writes: stop the applications first, and add --clients-stopped".into())
    } else {
        staying.map(|it| {
            format!(
                "blocking writes would also hit {it}: it needs --block-all or --clients-stopped"
            )
        })
    };
    Ok(text.map(|text| finding("cut-over", text)))
}

/// Finds out whether the user can write to MongoDB.
pub(super) async fn check_way_back(mongodb: &Server) -> Result<Option<Finding>> {
    let bypass = mongodb.is_blocked().await?.then_some("bypassWriteBlockingMode");
    for action in
        ["insert", "update", "remove", "bypassDocumentValidation"].into_iter().chain(bypass)
    {
        if !mongodb.may(action).await? {
            return Ok(Some(finding(
                "MongoDB",
                format!("the user lacks the right {action}: give it the role root"),
            )));
        }
    }
    Ok(None)
}
