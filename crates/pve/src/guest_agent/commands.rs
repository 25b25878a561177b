//! The tasks of a guest agent, and the checks of its answers against the size of the VM.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::GuestAgentError::{self, Failed, Invalid};
use super::Plugged;
use super::session::{FILE_EDITS, FILE_READS, Session};
use vm_autoscale_model::Mib;
use vm_autoscale_options::VmConfig;

/// The start of /proc/meminfo that has `MemTotal` and `MemAvailable`.
const MEMINFO_BYTES: usize = 512;
/// The length of the kernel's options on x86 (COMMAND_LINE_SIZE), and of a file with one word.
const CMDLINE_BYTES: usize = 2048;
const WORD_BYTES: usize = 32;
/// Whether Linux brings new memory online, and in which zone.
const AUTO_ONLINE: &str = "/sys/devices/system/memory/auto_online_blocks";
const ONLINE_POLICY: &str = "/sys/module/memory_hotplug/parameters/online_policy";
/// The smallest memory block of Linux on x86.
const BLOCK: Mib = Mib(128);
/// The blocks that holes in the address space can add.
const PARTIAL_BLOCKS: u64 = 8;
/// The most vCPUs or blocks in one request. It then fits the buffer of the socket, so no time-out cuts it off.
const AT_ONCE: usize = 512;

pub(super) async fn memory_need(
    session: &mut Session,
    memory: Mib,
) -> Result<Mib, GuestAgentError> {
    session.require(&FILE_READS).await?;
    let meminfo = session.read_file("/proc/meminfo", MEMINFO_BYTES).await?;
    need_in(&meminfo, memory)
}

/// The need of a VM with `memory`, from the text of its /proc/meminfo.
fn need_in(meminfo: &str, memory: Mib) -> Result<Mib, GuestAgentError> {
    let field = |name: &str| {
        let value = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        Some(value.strip_suffix(" kB")?.trim().parse::<u64>().ok()? / 1024)
    };
    let both = field("MemTotal:").zip(field("MemAvailable:"));
    let (total, available) = both.ok_or(Invalid("/proc/meminfo lacks MemTotal or MemAvailable"))?;
    if total > memory.0 || available >= total {
        return Err(Invalid("/proc/meminfo does not fit the memory of the VM"));
    }
    // The total lacks what the kernel has reserved. A larger difference is offline memory, which is no need.
    let reserved = (memory.0 - total).min(384 + memory.0 / 32);
    Ok(Mib(total - available + reserved))
}

/// The memory of a VM with `config` once its virtio-mem device is full.
pub(super) fn most_memory(config: &VmConfig) -> Mib {
    config.memory + config.configured_options().virtio_mem
}

/// Lets the kernel bring each memory block online that is added from now on, in a zone from which it can go again. That lasts until the guest
/// reboots. A choice of the guest's admin stays.
pub(super) async fn keep_memory_online(session: &mut Session) -> Result<(), GuestAgentError> {
    session.require(&FILE_EDITS).await?;
    let choice = session.read_file(AUTO_ONLINE, WORD_BYTES).await?;
    // The other values name a zone.
    if !["offline", "online"].contains(&choice.trim()) {
        return Ok(());
    }
    match choose_movable_zone(session).await {
        // Linux has that policy since 5.15.
        Ok(()) | Err(Failed(..)) => {}
        Err(why) => return Err(why),
    }
    if choice.trim() == "offline" {
        session.write_file(AUTO_ONLINE, "online").await?;
    }
    Ok(())
}

/// Lets the kernel keep its own data out of new memory, as far as it has enough other memory. Such data would prevent an unplug
/// (Documentation/admin-guide/mm/memory-hotplug.rst).
async fn choose_movable_zone(session: &mut Session) -> Result<(), GuestAgentError> {
    let options = session.read_file("/proc/cmdline", CMDLINE_BYTES).await?;
    if has_chosen_zone(&options) {
        return Ok(());
    }
    session.write_file(ONLINE_POLICY, "auto-movable").await
}

/// Whether the `options` of a kernel say in which zone new memory goes.
fn has_chosen_zone(options: &str) -> bool {
    let options = options.replace('-', "_");
    options.contains("memory_hotplug.online_policy") || options.contains("movable_node")
}

pub(super) async fn bring_online(
    session: &mut Session,
    plugged: Plugged,
    config: &VmConfig,
) -> Result<usize, GuestAgentError> {
    /// A vCPU or a memory block.
    #[derive(Deserialize)]
    struct Part {
        #[serde(rename = "logical-id", alias = "phys-index")]
        number: u32,
        online: bool,
    }
    let (get, set, list, key, most) = match plugged {
        Plugged::VcpusFrom(_) => (
            "guest-get-vcpus",
            "guest-set-vcpus",
            "vcpus",
            "logical-id",
            u64::from(config.most_vcpus()),
        ),
        Plugged::Memory => (
            "guest-get-memory-blocks",
            "guest-set-memory-blocks",
            "mem-blks",
            "phys-index",
            most_memory(config).0 / BLOCK.0 + PARTIAL_BLOCKS,
        ),
    };
    session.require(&[get, set]).await?;
    let parts: Vec<Part> = session.call(get, json!({})).await?;
    if parts.len() as u64 > most {
        return Err(Invalid("it lists more than the VM has"));
    }
    let is_wanted = |part: &&Part| !part.online && plugged.includes(part.number);
    let offline = parts.iter().filter(is_wanted).take(AT_ONCE);
    let wanted: Vec<_> = offline.map(|part| json!({key: part.number, "online": true})).collect();
    if !wanted.is_empty() {
        // The vCPU threads and the balloon statistics show the effect, so the answer does not count.
        session.call::<IgnoredAny>(set, json!({list: wanted})).await?;
    }
    Ok(wanted.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_in_the_options_of_the_kernel_is_the_choice_of_the_admin() {
        assert!(!has_chosen_zone("root=/dev/sda1 ro quiet\n"));
        assert!(has_chosen_zone("ro memory-hotplug.online-policy=contig-zones"));
        assert!(has_chosen_zone("movable_node ro"));
    }

    #[test]
    fn the_need_includes_the_reserve_of_the_kernel_and_fits_the_vm() {
        let need = |total: i64, available: i64| {
            let text =
                format!("MemTotal: {} kB\nMemAvailable:  {} kB\n", total << 10, available << 10);
            need_in(&text, Mib::gib(4)).ok()
        };
        assert_eq!(need(3900, 3000), Some(Mib(1096)));
        assert_eq!(need(900, 800), Some(Mib(612)), "3 GiB are offline");
        for (total, available) in [(4097, 1), (3900, 3901), (0, 0), (3900, -1)] {
            assert_eq!(need(total, available), None);
        }
    }
}
