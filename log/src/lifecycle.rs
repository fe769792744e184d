//! Creates, alters and drops groups. Each change is one control frame in the journal.

use crate::{
    config::GroupConfig,
    error::{LogError, Result},
    group::Group,
    journal::{batch::AfterSync, checkpoint::config_bytes, format::FrameKind, layout::Class},
    log::Log,
    lsn::Lsn,
};
use millpond_runtime::GroupId;

impl Log {
    /// Creates a group. Reusing an id fails with [`LogError::Dropping`] until the previous group's
    /// files are deleted.
    pub fn create_group(&self, group: GroupId, config: GroupConfig) -> Result<Lsn> {
        config.check()?;
        self.ensure_id_free(group)?;
        let lsn = self.log_dir.put_control(
            Class::Control,
            FrameKind::GroupCreate,
            group,
            &config_bytes(&config),
            None,
        )?;
        self.log_dir.groups.borrow_mut().insert(Group::new(group, config));
        Ok(lsn)
    }

    /// Changes a group's settings. A topic cannot become a collection, nor the reverse.
    pub fn alter_group(&self, group: GroupId, config: GroupConfig) -> Result<Lsn> {
        self.ensure_exists(group)?;
        config.check()?;
        if self.is_collection(group) != config.is_collection() {
            let what = format!("group {group} cannot change between topic and collection");
            return Err(LogError::Config { what });
        }
        let lsn = self.log_dir.put_control(
            Class::Control,
            FrameKind::GroupAlter,
            group,
            &config_bytes(&config),
            None,
        )?;
        self.log_dir.groups.borrow_mut().alter(group, config);
        Ok(lsn)
    }

    /// Drops a group. Its files are deleted once the drop is synced.
    pub fn drop_group(&self, group: GroupId) -> Result<Lsn> {
        self.ensure_exists(group)?;
        let lsn = self.log_dir.put_control(
            Class::Reclaim,
            FrameKind::GroupDrop,
            group,
            &[],
            Some(AfterSync::Dropped(group)),
        )?;
        self.log_dir.groups.borrow_mut().remove(group);
        self.log_dir.store.dropped(group, lsn);
        Ok(lsn)
    }

    /// Fails if the id belongs to an existing group or one still being deleted.
    pub(crate) fn ensure_id_free(&self, group: GroupId) -> Result<()> {
        if self.log_dir.groups.borrow().get(group).is_some() {
            return Err(LogError::GroupExists { group });
        }
        if self.log_dir.store.is_dropping(group) {
            Err(LogError::Dropping { group })
        } else {
            Ok(())
        }
    }

    fn ensure_exists(&self, group: GroupId) -> Result<()> {
        self.log_dir.groups.borrow().get(group).map(|_| ()).ok_or(LogError::UnknownGroup { group })
    }
}
