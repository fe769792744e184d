//! `millpond group`: lists, describes, resets and deletes consumer groups.

use crate::{
    fail::Result, global::Global, out::Out, progress::thousands, remote::Remote, reset::Reset,
    text::printable_name,
};
use clap::{Args, Subcommand};
use millpond_wire::messages::{DescribeGroupReply, GroupPosition, MemberInfo, TopicPartitions};
use serde_json::{Value, json};

/// List, describe, reset and delete consumer groups
#[derive(Subcommand)]
pub(crate) enum Group {
    #[command(alias = "ls")]
    List(List),
    Describe(Describe),
    #[command(alias = "seek")]
    Reset(Reset),
    #[command(alias = "rm")]
    Delete(Delete),
}

/// List all consumer groups
#[derive(Args)]
pub(crate) struct List {}

/// Show the members, committed offsets and lag of consumer groups
#[derive(Args)]
pub(crate) struct Describe {
    /// Consumer groups [default: all]
    #[arg(value_name = "GROUP")]
    names: Vec<String>,
}

/// Delete consumer groups and their committed offsets; a group must have no members
#[derive(Args)]
pub(crate) struct Delete {
    /// Consumer groups
    #[arg(required = true, value_name = "GROUP")]
    names: Vec<String>,
}

impl Group {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = Remote::connect(global).await?;
        match self {
            Self::List(_) => list(&remote, out).await,
            Self::Describe(mut args) => {
                if args.names.is_empty() {
                    args.names =
                        remote.list_groups().await?.into_iter().map(|group| group.group).collect();
                }
                for (n, name) in args.names.iter().enumerate() {
                    let group = remote.describe_group(name).await?;
                    if out.json {
                        out.value(&to_json(&group))?;
                        continue;
                    }
                    if n > 0 {
                        out.line("")?;
                    }
                    describe(&group, out)?;
                }
                Ok(())
            }
            Self::Reset(args) => args.run(&remote, out).await,
            Self::Delete(args) => {
                for name in args.names {
                    remote.delete_group(&name).await?;
                    out.either(&json!({ "deleted": name }), format!("{name} deleted"))?;
                }
                Ok(())
            }
        }
    }
}

async fn list(remote: &Remote, out: &mut Out) -> Result {
    let groups = remote.list_groups().await?;
    if out.json {
        let value = |g: &_| {
            let millpond_wire::messages::GroupListing { group, state, members, classic, sort } = g;
            json!({
                "group": group,
                "state": state,
                "members": members,
                "classic": classic,
                "type": sort,
            })
        };
        return groups.iter().try_for_each(|g| out.value(&value(g)));
    }
    if groups.is_empty() {
        out.note("there are no consumer groups; `millpond consume TOPIC --group NAME` creates one");
        return Ok(());
    }
    let rows: Vec<Vec<String>> = groups
        .into_iter()
        .map(|g| vec![g.group, g.state, g.members.to_string(), group_type(&g.sort, &g.classic)])
        .collect();
    out.table(&["GROUP", "STATE", "MEMBERS", "TYPE"], &rows)
}

/// Formats the group type, such as `consumer` or `classic (connect)`.
fn group_type(sort: &str, classic: &str) -> String {
    if classic.is_empty() { sort.to_owned() } else { format!("classic ({classic})") }
}

fn describe(group: &DescribeGroupReply, out: &mut Out) -> Result {
    let total: u64 = group.offsets.iter().map(GroupPosition::lag).sum();
    let members = group.members.len();
    let sort = Some(group_type(&group.sort, &group.classic))
        .filter(|sort| !sort.is_empty())
        .map(|sort| format!(", {sort}"))
        .unwrap_or_default();
    out.line(format!(
        "{}: {}{sort}, {members} member(s), lag {}",
        printable_name(&group.group),
        group.state,
        thousands(total)
    ))?;
    if !group.members.is_empty() {
        out.line("")?;
        let row = |m: &MemberInfo| {
            vec![m.member_id.clone(), m.client_id.clone(), m.host.clone(), show(&m.owned)]
        };
        let rows: Vec<Vec<String>> = group.members.iter().map(row).collect();
        out.table(&["MEMBER", "CLIENT", "HOST", "PARTITIONS"], &rows)?;
    }
    if !group.offsets.is_empty() {
        out.line("")?;
        let row = |p: &GroupPosition| {
            let at = p.position.clone().unwrap_or_default();
            vec![
                at.topic,
                at.partition.to_string(),
                at.offset.to_string(),
                p.end_offset.to_string(),
                p.lag().to_string(),
            ]
        };
        let rows: Vec<Vec<String>> = group.offsets.iter().map(row).collect();
        out.table(&["TOPIC", "PARTITION", "COMMITTED", "END", "LAG"], &rows)?;
    }
    Ok(())
}

/// Formats partitions as ranges, such as `events 0-3,7`.
fn show(owned: &[TopicPartitions]) -> String {
    let topic = |t: &TopicPartitions| {
        let mut runs: Vec<(u32, u32)> = Vec::new();
        for p in &t.partitions {
            match runs.last_mut() {
                Some((_, last)) if *last + 1 == *p => *last = *p,
                _ => runs.push((*p, *p)),
            }
        }
        let run = |(first, last): &(u32, u32)| {
            if first == last { first.to_string() } else { format!("{first}-{last}") }
        };
        format!("{} {}", t.topic, runs.iter().map(run).collect::<Vec<_>>().join(","))
    };
    owned.iter().map(topic).collect::<Vec<_>>().join("; ")
}

fn to_json(group: &DescribeGroupReply) -> Value {
    let parts = |list: &[TopicPartitions]| -> Vec<Value> {
        list.iter().map(|t| json!({ "topic": t.topic, "partitions": t.partitions })).collect()
    };
    let member = |m: &MemberInfo| {
        json!({
            "member": m.member_id, "client_id": m.client_id, "host": m.host, "epoch": m.epoch,
            "owned": parts(&m.owned), "assigned": parts(&m.assigned),
        })
    };
    let position = |p: &GroupPosition| {
        let at = p.position.clone().unwrap_or_default();
        json!({
            "topic": at.topic,
            "partition": at.partition,
            "offset": at.offset,
            "metadata": at.metadata,
            "start_offset": p.start_offset, "end_offset": p.end_offset, "lag": p.lag(),
        })
    };
    json!({
        "group": group.group,
        "state": group.state,
        "epoch": group.epoch,
        "classic": group.classic,
        "type": group.sort,
        "members": group.members.iter().map(member).collect::<Vec<_>>(),
        "positions": group.offsets.iter().map(position).collect::<Vec<_>>(),
    })
}
