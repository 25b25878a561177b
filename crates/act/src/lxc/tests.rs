use super::*;

#[test]
fn a_cpu_limit_is_written_in_hundredths_and_never_less_than_asked_for() {
    let cases = [(2_300, "2.3"), (1_001, "1.01"), (100, "0.1"), (16_000, "16")];
    for (milli, written) in cases {
        assert_eq!(cpulimit(Cores::milli(milli)), written);
    }
}

#[test]
fn only_out_of_memory_events_long_stalls_and_many_refaults_count_as_harm() {
    let before = ContainerMemory::default();
    let after = |change: fn(&mut ContainerMemory)| {
        let mut now = before;
        change(&mut now);
        harm_of_shrink(&before, &now).is_some()
    };
    assert!(after(|m| m.out_of_memory = 1));
    assert!(after(|m| m.stalled = Duration::from_millis(150)));
    assert!(after(|m| m.refaults = 2000));
    // The cache of a file that is read once replaces the cache of another file.
    assert!(!after(|m| (m.high, m.refaults) = (50, 100)));
    // A process waits at a limit of its own, while the container has free memory.
    assert!(!after(|m| (m.stalled, m.limit) = (Duration::from_secs(1), 1 << 30)));
}

#[test]
fn a_hard_limit_must_leave_free_memory_beside_the_memory_that_the_kernel_cannot_reclaim() {
    let memory = |kept: u64| ContainerMemory {
        current: Mib(63).bytes(),
        droppable: Mib(63 - kept).bytes(),
        kept: Mib(kept).bytes(),
        ..ContainerMemory::default()
    };
    assert_eq!(check_free_memory(&memory(56), Mib(64)), Ok(()));
    let refused = check_free_memory(&memory(57), Mib(64));
    assert!(matches!(refused, Err(CommandResult::Undone(_))));
}

#[tokio::test]
async fn a_scale_up_never_lowers_a_limit_that_an_admin_has_raised() {
    let root = tempfile::tempdir().unwrap();
    let (layout, vm) = (Layout::new(root.path()), "200".parse().unwrap());
    let (directory, group) = (layout.container_group(vm), Group::new(&layout, vm));
    std::fs::create_dir_all(&directory).unwrap();
    std::fs::write(directory.join("memory.high"), "max\n").unwrap();
    for (has, expected) in [(1, 2), (4, 4)] {
        group.files.set_hard_limit(Mib::gib(has)).unwrap();
        group.raise_limits(Mib::gib(2), Mib::gib(3)).await.unwrap();
        let size = group.memory_limit().await.unwrap();
        assert_eq!(size, Some(Mib::gib(expected)), "from {has} GiB");
    }
}
