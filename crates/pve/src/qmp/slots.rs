//! Plugs and unplugs vCPUs.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use super::LONG_BORROW;
use super::answers::{QueryResult, parse_answer};
use super::single::{open, query};

/// A place for a vCPU.
#[derive(Debug, Clone, Deserialize)]
pub struct VcpuSlot {
    #[serde(rename = "type")]
    driver: String,
    props: BTreeMap<String, u32>,
    /// The vCPU in the slot.
    #[serde(rename = "qom-path")]
    path: Option<String>,
}

impl VcpuSlot {
    pub fn is_occupied(&self) -> bool {
        self.path.is_some()
    }

    fn position(&self) -> [Option<u32>; 3] {
        ["socket-id", "core-id", "thread-id"].map(|key| self.props.get(key).copied())
    }

    /// Adds a vCPU to this slot, which is the one with this `number`, counted from one. Proxmox VE names its vCPUs in the same way.
    pub async fn plug(&self, socket: &Path, number: u32) -> QueryResult<()> {
        let props = self.props.iter().map(|(key, value)| (key.clone(), json!(value)));
        let mut arguments: Map<String, Value> = props.collect();
        arguments.insert("driver".to_owned(), json!(self.driver));
        arguments.insert("id".to_owned(), json!(format!("cpu{number}")));
        order(socket, "device_add", arguments.into()).await
    }

    /// Asks the guest to release the vCPU in this slot.
    pub async fn unplug(&self, socket: &Path) -> QueryResult<()> {
        order(socket, "device_del", json!({"id": self.path})).await
    }
}

/// The slots of the QEMU at `socket`, in the order in which a start fills them.
pub async fn query_vcpu_slots(socket: &Path) -> QueryResult<Vec<VcpuSlot>> {
    let mut slots: Vec<VcpuSlot> = parse_answer(query(socket, "query-hotpluggable-cpus").await)?;
    slots.sort_by_key(VcpuSlot::position);
    Ok(slots)
}

/// Sends a command once, so it gets the longer time limit. QEMU can carry it out although this fails, so the caller must read the slots again.
async fn order(socket: &Path, command: &'static str, arguments: Value) -> QueryResult<()> {
    let mut connection = open(socket, LONG_BORROW).await?;
    let answer = connection.query(command, Some(&arguments.to_string())).await;
    parse_answer::<IgnoredAny>(answer).map(drop)
}
