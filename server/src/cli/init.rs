//! `millpond init`: creates a new cluster in an empty data directory.
//!
//! `serve` cannot tell a first start from a start after the loss of a disk. Beyond loopback it
//! therefore creates no cluster by itself, and the operator runs this command once.

use clap::Args;
use millpond_cli::{
    fail::{Fail, Result},
    out::Out,
};
use millpond_metadata::catalog::FOUNDER;
use millpond_node::{shared::Identity, startup::identity};
use millpond_runtime::sys;
use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

/// Create a new cluster: prepare the data directory of its first node
#[derive(Args)]
#[command(after_help = "\
Run this once for a cluster, never from a start script. Other nodes use
`millpond serve --join`. A server on loopback does not need it.")]
pub(super) struct Init {
    /// Data directory
    #[arg(long, short = 'd', env = "MILLPOND_DATA", hide_env_values = true)]
    #[arg(default_value = "./data", value_name = "DIR")]
    data: PathBuf,
}

impl Init {
    pub(super) fn run(self, out: &mut Out) -> Result {
        sys::create_private_files();
        let _lock = crate::serve::lock(&self.data).map_err(super::start_failed)?;
        let data = self.data.display();
        let file = identity::path(&self.data);
        if file.exists() || self.data.join(millpond_node::config::log_dir_name(0)).exists() {
            return Err(Fail::new(
                format!("{data} already belongs to a cluster"),
                "start it with `millpond serve`, or choose an empty directory with --data DIR",
            ));
        }
        // Cluster id 0 means "no cluster". The first start adds a log directory for each core.
        let cluster_id = crate::serve::seed().max(1);
        let node = Identity { cluster_id, node_id: FOUNDER, log_dirs: 1 };
        write_atomically(&self.data, &file, &identity::encode(node))
            .map_err(|e| Fail::io("write the identity of the node", &e))?;
        out.either(
            &serde_json::json!({ "cluster_id": node.cluster(), "node_id": node.node_id }),
            format!("created cluster {} in {data}; start it with `millpond serve`", node.cluster()),
        )
    }
}

fn write_atomically(dir: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("init");
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    File::open(dir)?.sync_all()
}
