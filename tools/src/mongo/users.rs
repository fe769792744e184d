//! Users move with the keys of their passwords, so that applications keep their logins.

use super::server::{Sides, code};
use crate::{error::Result, runner::finding};
use bson::{Bson, Document, RawDocumentBuf, doc, rawdoc};
use millpond_migration::Finding;

/// The users of the source, as far as they can move.
pub(super) struct Users {
    /// The database and the command that creates each.
    pub(super) commands: Vec<(String, Document)>,
    pub(super) warnings: Vec<Finding>,
}

pub(super) async fn read(sides: Sides<'_>) -> Result<Users> {
    let (mut commands, mut warnings) = (Vec::new(), Vec::new());
    for user in sides.source.list("admin", rawdoc! {"find": "system.users"}).await? {
        let (name, database) = (user.get_str("user")?, user.get_str("db")?);
        let mut warn =
            |text: String| warnings.push(finding(format!("user {name}@{database}"), text));
        if user.get_array("authenticationRestrictions").is_ok_and(|it| !it.is_empty()) {
            warn(
                "is left out, because it has authenticationRestrictions; use ACLs for hosts".into(),
            );
            continue;
        }
        if user.get_document("credentials").is_ok_and(|it| it.keys().eq(["SCRAM-SHA-1"])) {
            warn(
                "has only SCRAM-SHA-1: add authMechanism=SCRAM-SHA-1 to its connection string"
                    .into(),
            );
        }
        let mut roles = Vec::new();
        for role in user.get_array("roles")?.iter().filter_map(Bson::as_document) {
            let (role_name, role_database) = (role.get_str("role")?, role.get_str("db")?);
            if sides
                .target
                .run("admin", doc! {"rolesInfo": role})
                .await?
                .get_array("roles")?
                .is_empty()
            {
                warn(format!(
                    "loses the role {role_name}@{role_database}, which Millpond does not have"
                ));
            } else {
                roles.push(role);
            }
        }
        let mut command = doc! {"createUser": name, "roles": roles};
        let copied = ["customData", "credentials"].into_iter();
        command
            .extend(copied.filter_map(|field| Some((field.to_owned(), user.get(field)?.clone()))));
        commands.push((database.to_owned(), command));
    }
    Ok(Users { commands, warnings })
}

/// Creates the users that the target lacks.
pub(super) async fn copy(sides: Sides<'_>) -> Result {
    let Users { commands, warnings } = read(sides).await?;
    warnings.into_iter().for_each(|it| sides.runner.warn(it));
    for (database, command) in commands {
        match sides.write(&database, RawDocumentBuf::try_from(&command)?).await {
            Err(error) if !error.is(code::USER_EXISTS) => {
                return Err(error.about(format!("user {}", command.get_str("createUser")?)));
            }
            _ => {}
        }
    }
    Ok(())
}
