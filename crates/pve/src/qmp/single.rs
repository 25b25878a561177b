//! Exchanges for a single size. A slow QEMU can answer one query in time, although not all.
//! An exchange that runs out of time is repeated, see [`super::borrow_after`].

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use vm_autoscale_model::{Mib, SizeCommands, VirtioMem};

use super::answers::{
    Balloon, MemorySize, QueryResult, Status, Vcpu, parse_answer, query_memory_size,
    unless_no_device, with_devices,
};
use super::connection::Connection;
use super::session::Refusal;
use super::{PlugLimit, SaveStatus, until_whole};

pub async fn query_vcpus(socket: &Path) -> QueryResult<Vec<Vcpu>> {
    parse_answer(query(socket, "query-cpus-fast").await)
}

/// The balloon of the QEMU at `socket`; `None` without a balloon device.
pub async fn query_balloon(socket: &Path) -> QueryResult<Option<Balloon>> {
    unless_no_device(query(socket, "query-balloon").await)
}

pub async fn query_status(socket: &Path) -> QueryResult<Status> {
    parse_answer(query(socket, "query-status").await)
}

/// The version of the QEMU at `socket`, such as `10.0.2`.
pub async fn query_version(socket: &Path) -> QueryResult<String> {
    let answer: serde_json::Value = parse_answer(query(socket, "query-version").await)?;
    let parts = ["major", "minor", "micro"].map(|part| answer["qemu"][part].to_string());
    Ok(parts.join("."))
}

pub async fn query_memory(socket: &Path) -> QueryResult<MemorySize> {
    let exchange = |limit| async move { query_memory_size(&mut open(socket, limit).await?).await };
    until_whole(exchange, Result::is_ok).await
}

/// The memory that the guest of the QEMU at `socket` has, as in [`super::Answers::allocated`].
pub async fn query_allocated(socket: &Path) -> QueryResult<Option<Mib>> {
    let exchange = |limit| async move {
        let mut connection = open(socket, limit).await?;
        let balloon: Option<Balloon> =
            unless_no_device(connection.query("query-balloon", None).await)?;
        let Some(balloon) = balloon else {
            return Ok(None);
        };
        let device = query_device(&mut connection).await?;
        Ok(Some(balloon.actual + device.map_or(Mib::ZERO, VirtioMem::growth)))
    };
    until_whole(exchange, Result::is_ok).await
}

/// The progress of a snapshot or a hibernation in the QEMU at `socket`.
pub async fn save_status(socket: &Path) -> QueryResult<SaveStatus> {
    parse_answer(query(socket, "query-savevm").await)
}

/// Whether the QEMU at `socket` is writing a backup (pve-qemu: pve-backup.c: qmp_query_backup).
pub(crate) async fn writes_backup(socket: &Path) -> QueryResult<bool> {
    let answer: serde_json::Value = parse_answer(query(socket, "query-backup").await)?;
    Ok(answer["status"] == "active")
}

/// Whether the guest of the QEMU at `socket` has yet to open the port of its guest agent (QemuServer.pm: config_to_command).
pub(crate) async fn is_guest_agent_port_closed(socket: &Path) -> QueryResult<bool> {
    let ports: Vec<serde_json::Value> = parse_answer(query(socket, "query-chardev").await)?;
    let is_closed =
        |port: &serde_json::Value| port["label"] == "qga0" && port["frontend-open"] == false;
    Ok(ports.iter().any(is_closed))
}

/// Leads the guest of the QEMU at `socket` towards `size`, unless the memory that it has is outside of `expected`. Returns that memory.
///
/// The balloon gets its target as from pvestatd (pvestatd.pm: auto_ballooning). With virtio-mem, see [`VirtioMem::commands_for`].
///
/// # Errors
/// As [`query_vcpus`]. QEMU can have the target nevertheless.
pub async fn set_size(
    socket: &Path,
    size: Mib,
    expected: &RangeInclusive<Mib>,
) -> QueryResult<Mib> {
    let exchange = |limit| async move {
        let mut connection = open(socket, limit).await?;
        let device = query_device(&mut connection).await?;
        let Balloon { actual, .. } =
            parse_answer(connection.next_query("query-balloon", None).await)?;
        let has = actual + device.map_or(Mib::ZERO, VirtioMem::growth);
        if !expected.contains(&has) {
            return Ok(has);
        }
        let mut commands = SizeCommands { balloon: Some(size), request: None };
        if device.is_some() {
            let memory = query_memory_size(&mut connection).await?;
            if let Some(device) = memory.virtio_mem {
                commands = device.commands_for(size, actual, memory.total());
            }
            if let Some(size) = commands.request {
                request(&mut connection, memory, size).await?;
            }
        }
        if let Some(size) = commands.balloon {
            let target = format!(r#"{{"value":{}}}"#, size.bytes());
            parse_answer::<IgnoredAny>(connection.next_query("balloon", Some(&target)).await)?;
        }
        Ok(has)
    };
    until_whole(exchange, Result::is_ok).await
}

/// Changes the request of virtio-mem in the QEMU at `socket` to `to`, if it is `from`.
pub async fn replace_request(socket: &Path, from: Mib, to: Mib) -> QueryResult<()> {
    let exchange = |limit| async move {
        let mut connection = open(socket, limit).await?;
        let memory = query_memory_size(&mut connection).await?;
        if memory.virtio_mem.is_some_and(|it| it.requested == from) {
            request(&mut connection, memory, to).await?;
        }
        Ok(())
    };
    until_whole(exchange, Result::is_ok).await
}

async fn query_device(connection: &mut Connection<'_>) -> QueryResult<Option<VirtioMem>> {
    Ok(with_devices(connection, Mib::ZERO).await?.virtio_mem)
}

async fn request(
    connection: &mut Connection<'_>,
    memory: MemorySize,
    size: Mib,
) -> QueryResult<()> {
    let device = memory.virtio_mem.unwrap_or_default();
    if let Some(opening) = device.opening_request(size, memory.base) {
        set_request(connection, opening).await?;
    }
    set_request(connection, size).await
}

async fn set_request(connection: &mut Connection<'_>, size: Mib) -> QueryResult<()> {
    connection.renew_if_slow().await;
    let size = PlugLimit::apply(connection.socket, size);
    let id = vm_autoscale_options::virtio_mem::ID;
    let bytes = size.bytes();
    let arguments = format!(
        r#"{{"path":"/machine/peripheral/{id}","property":"requested-size","value":{bytes}}}"#
    );
    parse_answer::<IgnoredAny>(connection.query("qom-set", Some(&arguments)).await).map(drop)
}

pub(super) async fn open(socket: &Path, limit: Duration) -> QueryResult<Connection<'_>> {
    Connection::open(socket, limit).await.map_err(|error| error.to_string())
}

pub(super) async fn query(socket: &Path, command: &'static str) -> Result<Box<RawValue>, Refusal> {
    let exchange = |limit| async move {
        match Connection::open(socket, limit).await {
            Ok(mut connection) => connection.query(command, None).await,
            Err(error) => Err(Refusal::Broken(error.to_string())),
        }
    };
    until_whole(exchange, |answer| !matches!(answer, Err(Refusal::Broken(_)))).await
}
