//! Finds all that cannot move, before anything does. Millpond itself judges options and indexes: the
//! check creates them in a database of its own.

use super::{
    changes::{Changes, Position},
    checkpoint::Checkpoint,
    server::{Server, Sides, code, split},
    shape::{Shape, Transfer, name_of},
    users,
};
use crate::{
    error::{Error, Result},
    runner::{Findings, finding},
};
use bson::{Bson, Document, doc, oid::ObjectId};
use millpond_migration::Finding;

/// The number of documents from which copying them during the cut-over is worth a warning.
const LONG_PAUSE_DOCUMENTS: i64 = 10_000;

pub(super) async fn check(sides: Sides<'_>) -> Result<Findings> {
    let (Sides { source, target, runner, .. }, mut found) = (sides, Findings::default());
    Changes::open(source, &Position::At(source.time().await?)).await?;
    let shapes = Shape::all(source, &runner.selection).await?;
    if shapes.is_empty() {
        return Err(Error::fatal("no collection is selected", "check the address, and --include"));
    }
    let owned = runner.load::<Checkpoint>().await?.unwrap_or_default().collections;
    let (topics, mut documents) = (runner.plain_topics().await?, 0);
    let mut trial = Trial {
        sides,
        database: format!("migration_check_{}", ObjectId::new()),
        tried: Vec::new(),
    };
    for shape in &shapes {
        let name = &shape.name;
        found.errors.extend(trial.refusals(shape).await?.into_iter().map(|why| finding(name, why)));
        if topics.contains(name) {
            found.errors.push(finding(name, "Millpond has a topic of this name"));
        }
        if shape.transfer() == Transfer::None {
            continue;
        }
        match target.count(name).await {
            Ok(1..) if !owned.contains_key(name) => {
                found.errors.push(finding(name, "Millpond has documents under this name already"));
            }
            Err(error) if error.is_transient => return Err(error),
            Err(error) => found.errors.push(finding(name, error.message)),
            Ok(_) => {}
        }
        let count = source.count(name).await?;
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
    found.warnings.extend(check_block(source).await?);
    Ok(found)
}

/// Tries shapes at the target.
struct Trial<'a> {
    sides: Sides<'a>,
    database: String,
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
        let (target, name) = (self.sides.target, split(&shape.name).1);
        let mut create = doc! {"create": name};
        create.extend(shape.options.clone());
        note("its options".into(), target.run(&self.database, create).await)?;
        for index in &shape.indexes {
            let create = doc! {"createIndexes": name, "indexes": [index]};
            note(
                format!("the index {}", name_of(index)),
                target.run(&self.database, create).await,
            )?;
        }
        target.run(&self.database, doc! {"drop": name}).await.or_else(keep_transient)?;
        target.run(&self.database, doc! {"purgeCollection": name}).await.or_else(keep_transient)?;
        self.tried.push((shape.clone(), refusals.clone()));
        Ok(refusals)
    }
}

fn keep_transient(error: Error) -> Result<Document> {
    if error.is_transient { Err(error) } else { Ok(Document::new()) }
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
        if roles.any(|it| matches!(it.get_str("role"), Ok("root" | "restore"))) {
            warn("can write to MongoDB despite the block: stop its clients before the cut-over");
        }
    }
    Ok(())
}

/// Finds out whether the cut-over can block the writes of applications.
async fn check_block(mongodb: &Server) -> Result<Option<Finding>> {
    let commands = mongodb.run("admin", doc! {"listCommands": 1}).await.or_else(keep_transient)?;
    let is_unknown =
        commands.get_document("commands").is_ok_and(|it| !it.contains_key("setUserWriteBlockMode"));
    let status = mongodb.run("admin", doc! {"connectionStatus": 1, "showPrivileges": true}).await?;
    let status = status.get_document("authInfo")?;
    let privileges =
        status.get_array("authenticatedUserPrivileges")?.iter().filter_map(Bson::as_document);
    let mut actions = privileges.filter_map(|it| it.get_array("actions").ok()).flatten();
    let may_block = status.get_array("authenticatedUsers")?.is_empty()
        || actions.any(|it| matches!(it.as_str(), Some("setUserWriteBlockMode" | "anyAction")));
    let text = "this server or this user cannot block writes: stop the applications first, and add --clients-stopped";
    Ok((is_unknown || !may_block).then(|| finding("cut-over", text)))
}
