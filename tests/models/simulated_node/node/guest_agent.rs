//! The socket of qemu-guest-agent, with its commands for vCPUs and for the memory of virtio-mem (QEMU: qga/qapi-schema.json).
//! The other commands count as
//! blocked. QEMU accepts a client even while nothing in the guest answers.

use std::path::Path;
use std::rc::Rc;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::AbortHandle;

use super::Shared;
use super::machine::BOOT_S;
use super::vm::Vm;

/// The byte that precedes the answer to `guest-sync-delimited`, and with which a client resets the parser.
const DELIMITER: u8 = 0xFF;

/// The commands that work.
const COMMANDS: [&str; 8] = [
    "guest-get-vcpus",
    "guest-set-vcpus",
    "guest-get-memory-blocks",
    "guest-set-memory-blocks",
    "guest-file-open",
    "guest-file-read",
    "guest-file-write",
    "guest-file-close",
];
/// The files in which Linux has its policies for new memory blocks.
const AUTO_ONLINE: &str = "/sys/devices/system/memory/auto_online_blocks";
const ONLINE_POLICY: &str = "/sys/module/memory_hotplug/parameters/online_policy";

/// Listens on `path` for the VM `id` until the handle is aborted.
pub(crate) fn serve(node: &Rc<Shared>, id: u32, path: &Path) -> Result<AbortHandle> {
    std::fs::remove_file(path).ok();
    let listener = UnixListener::bind(path)
        .with_context(|| format!("guest agent socket {}", path.display()))?;
    let node = Rc::clone(node);
    let task = tokio::task::spawn_local(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // A client that disconnects early is no error of the node.
            converse(&node, id, stream).await.ok();
        }
    });
    Ok(task.abort_handle())
}

async fn converse(node: &Shared, id: u32, stream: UnixStream) -> std::io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut lines = BufReader::new(read).split(b'\n');
    while let Some(mut line) = lines.next_segment().await? {
        line.retain(|byte| *byte != DELIMITER);
        let request: Value = serde_json::from_slice(&line).unwrap_or_default();
        let Some(reply) = node.with_vm(id, |vm, _| answer(vm, &request)).flatten() else {
            continue;
        };
        if request["execute"] == "guest-sync-delimited" {
            write.write_all(&[DELIMITER]).await?;
        }
        write.write_all(format!("{reply}\n").as_bytes()).await?;
    }
    Ok(())
}

fn answer(vm: &mut Vm, request: &Value) -> Option<Value> {
    if !vm.machine.running || !vm.guest.is_awake() {
        return None;
    }
    let vcpus = &mut vm.machine.vcpus;
    let value = match request["execute"].as_str()? {
        "guest-sync-delimited" => request["arguments"]["id"].clone(),
        "guest-info" => {
            let enabled =
                |name: &str| json!({"name": name, "enabled": true, "success-response": true});
            json!({"version": "10.0.0", "supported_commands": (COMMANDS.map(enabled))})
        }
        "guest-get-vcpus" => vcpus
            .iter()
            .map(|vcpu| json!({"logical-id": vcpu.index, "online": vcpu.online}))
            .collect(),
        "guest-set-vcpus" if !vm.guest.is_windows => {
            let wanted = request["arguments"]["vcpus"].as_array()?;
            for vcpu in vcpus {
                if wanted.contains(&json!({"logical-id": vcpu.index, "online": true})) {
                    vcpu.online = true;
                    vcpu.used_s = vcpu.used_s.max(BOOT_S);
                }
            }
            wanted.len().into()
        }
        // One block stands for all memory of virtio-mem.
        "guest-get-memory-blocks" => {
            let devices = vm.machine.virtio_mem.iter().filter(|device| device.plugged > 0);
            devices.map(|device| json!({"phys-index": device.addr >> 27, "online": device.offline == 0})).collect()
        }
        "guest-set-memory-blocks" => {
            vm.machine.virtio_mem.as_mut()?.offline = 0;
            json!([])
        }
        "guest-file-open" => {
            vm.open_file = request["arguments"]["path"].as_str().map(str::to_owned);
            1000.into()
        }
        "guest-file-read" => {
            let is_told = vm.machine.virtio_mem.as_ref().is_some_and(|it| it.is_told_to_online);
            let text = match vm.open_file.as_deref()? {
                AUTO_ONLINE if is_told || vm.guest.spec.onlines_virtio_mem => "online\n",
                AUTO_ONLINE => "offline\n",
                "/proc/cmdline" => "root=/dev/sda1 ro quiet\n",
                _ => {
                    return Some(
                        json!({"error": {"class": "GenericError", "desc": "failed to read file"}}),
                    );
                }
            };
            json!({"count": text.len(), "buf-b64": STANDARD.encode(text), "eof": true})
        }
        "guest-file-write" => {
            let text = STANDARD.decode(request["arguments"]["buf-b64"].as_str()?).ok()?;
            let device = vm.machine.virtio_mem.as_mut()?;
            match (vm.open_file.as_deref()?, &text[..]) {
                (AUTO_ONLINE, b"online") => device.is_told_to_online = true,
                // A block keeps the zone in which it has come online.
                (ONLINE_POLICY, b"auto-movable") => {
                    device.is_movable = device.plugged == device.offline
                }
                _ => {}
            }
            json!({"count": text.len(), "eof": false})
        }
        "guest-file-close" => {
            vm.open_file = None;
            json!({})
        }
        name => {
            return Some(
                json!({"error": {"class": "CommandNotFound", "desc": format!("Command {name} has been disabled")}}),
            );
        }
    };
    Some(json!({"return": value}))
}
