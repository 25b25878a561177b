//! `qm`, `pct` and `pvesh` of the simulated node, with the arguments, texts, exit codes, order of effects and delays of
//! the real commands.
//!
//! They use the files under the root directory and the QMP sockets, as the real commands do, and never the model. They
//! must not use the library of the product, because the tests compare the product with them.

mod api;
mod cgroup;
mod cluster_log;
mod copies;
mod cpus;
mod failure;
mod hookscript;
mod hotplug;
mod identity;
mod lxcfs;
mod memory;
mod monitor;
mod node_info;
mod options;
mod output;
mod pct;
mod power;
mod pvesh;
mod qm;
mod resources;
mod rrd;
mod saves;
pub(crate) mod services;
mod session;
mod status;
mod store;
mod update;

use std::path::PathBuf;
use std::process::ExitCode;

use failure::Done;
use session::Session;

use crate::faults::Point;
use crate::node::power::end_with_node;

/// The exit code if the simulation has an invalid setup. No command of Proxmox VE uses it.
const BROKEN_SETUP: u8 = 70;

/// Runs `qm ARGS` on the node under `root`.
pub fn qm_main(root: PathBuf, args: Vec<String>) -> ExitCode {
    run(root, "qm", args, qm::run)
}

/// Runs `pct ARGS` on the node under `root`.
pub fn pct_main(root: PathBuf, args: Vec<String>) -> ExitCode {
    run(root, "pct", args, pct::run)
}

/// Runs `pvesh ARGS` on the node under `root`.
pub fn pvesh_main(root: PathBuf, args: Vec<String>) -> ExitCode {
    run(root, "pvesh", args, pvesh::run)
}

/// Runs `perl ARGS` on the node under `root`.
pub fn perl_main(root: PathBuf, args: Vec<String>) -> ExitCode {
    run(root, "perl", args, saves::perl)
}

fn run(
    root: PathBuf,
    name: &str,
    args: Vec<String>,
    command: fn(&Session, &[String]) -> Done<u8>,
) -> ExitCode {
    let session = end_with_node(&root).and_then(|()| Session::new(root, name, &args));
    let session = match session {
        Ok(session) => session,
        Err(error) => {
            eprintln!("pve-sim: {error:#}");
            return ExitCode::from(BROKEN_SETUP);
        }
    };
    session.sleep(session.delays().start_s());
    match session
        .reach(Point::Start)
        .and_then(|()| command(&session, &args))
        .and_then(|code| session.reach(Point::End).map(|()| code))
    {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            session.warn(&failure.text());
            ExitCode::from(failure.code())
        }
    }
}
