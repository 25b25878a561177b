use ratatui::Terminal;
use ratatui::backend::TestBackend;

use super::*;
use crate::cli::fixture::{NOW, state};
use vm_autoscale_model::{Reading, Resource, Source};

/// The screen after twelve minutes in which VM 102 needed more and more CPU.
fn after_a_while() -> Top {
    let mut steps = (0..=12_u32).map(|step| {
        let mut next = state();
        next.at =
            next.at + Duration::from_secs(60) - Duration::from_secs(60 * u64::from(12 - step));
        if step > 0 {
            let need = Resource::Cpu.amount(f64::from(step) * 0.3);
            next.vms[1].cpu.need = Reading::known(need, next.at, Source::Cgroup);
        }
        next
    });
    let mut top = Top::new(steps.next().unwrap());
    steps.for_each(|next| top.update_state(Ok(next)));
    top
}

fn shown(top: &mut Top, width: u16, height: u16) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    let now = NOW + Duration::from_secs(60);
    terminal
        .draw(|frame| top.page = screen::draw(top, now, frame.area(), frame.buffer_mut()))
        .unwrap();
    terminal.backend().to_string()
}

fn press(top: &mut Top, keys: &[KeyCode]) -> Next {
    let gone = keys.iter().map(|key| top.press(KeyEvent::from(*key)));
    gone.last().unwrap()
}

#[test]
fn all_vms_at_80_columns() {
    insta::assert_snapshot!("at_80", shown(&mut after_a_while(), 80, 24));
}

#[test]
fn all_vms_with_everything_at_200_columns() {
    insta::assert_snapshot!("at_200", shown(&mut after_a_while(), 200, 20));
}

#[test]
fn enter_opens_the_explanation_of_the_selected_vm_and_escape_closes_it() {
    let mut top = after_a_while();
    press(&mut top, &[KeyCode::Char('j'), KeyCode::Enter]);
    top.read_changes(|_| Ok(Vec::new()));
    insta::assert_snapshot!("explanation", shown(&mut top, 80, 30));
    press(&mut top, &[KeyCode::Esc]);
    assert!(!shown(&mut top, 80, 30).contains("acts when"));
}

/// The VMIDs in the list.
fn listed(top: &Top) -> Vec<u32> {
    top.vms().iter().map(|vm| vm.vmid.get()).collect()
}

#[test]
fn enter_shows_a_long_explanation_page_by_page_and_closes_it_at_the_end() {
    let mut top = after_a_while();
    let mut screens = Vec::new();
    loop {
        press(&mut top, &[KeyCode::Enter]);
        if !top.open {
            break;
        }
        screens.push(shown(&mut top, 80, 16));
        assert!(screens.len() < 9, "{screens:#?}");
    }
    assert!(screens[0].contains("lines more: Enter"), "{}", screens[0]);
    assert!(screens[0].contains("CPU, changed by vcpus"), "{}", screens[0]);
    let last = screens.last().unwrap();
    assert!(last.contains("No change so far.") && !last.contains("more: Enter"), "{last}");
}

#[test]
fn letters_sort_and_a_filter_leaves_the_vms_whose_name_contains_it() {
    let mut top = after_a_while();
    press(&mut top, &[KeyCode::Char('P')]);
    assert_eq!(listed(&top)[0], 102, "it needs the most CPU");
    press(&mut top, &[KeyCode::Char('M')]);
    assert_eq!((listed(&top)[0], listed(&top)[5]), (103, 106), "what is unknown is last");
    press(&mut top, &[KeyCode::Char('T')]);
    assert_eq!(listed(&top)[..2], [105, 102]);
    // While a filter is typed, letters are not commands.
    let typed = "/LEGAq".chars().map(KeyCode::Char);
    let keys: Vec<KeyCode> = typed.chain([KeyCode::Backspace, KeyCode::Enter]).collect();
    assert_eq!(press(&mut top, &keys), Next::Continue);
    assert_eq!(listed(&top), [105]);
    assert!(shown(&mut top, 80, 24).contains("only \"LEGA\""));
    press(&mut top, &[KeyCode::Esc, KeyCode::Char('N')]);
    assert_eq!(listed(&top), [101, 102, 103, 104, 105, 106]);
}

#[test]
fn the_keys_are_explained_at_80_columns() {
    let mut top = after_a_while();
    press(&mut top, &[KeyCode::Char('?')]);
    insta::assert_snapshot!("help", shown(&mut top, 80, 12));
}

#[test]
fn the_selection_stays_in_the_list_and_scrolls_it() {
    let mut top = after_a_while();
    press(&mut top, &[KeyCode::Up]);
    assert_eq!(top.row(), 0);
    press(&mut top, &[KeyCode::Down; 20]);
    assert_eq!(top.row(), 5);
    let small = shown(&mut top, 80, 7);
    assert!(small.contains("106 windows"), "{small}");
    assert!(!small.contains("101 web"), "{small}");
}

#[test]
fn the_selection_follows_its_vm_when_others_go() {
    let mut top = after_a_while();
    press(&mut top, &[KeyCode::Down, KeyCode::Down]);
    let mut fewer = state();
    fewer.vms.remove(0);
    top.update_state(Ok(fewer));
    assert_eq!(top.state.vms[top.row()].vmid.get(), 103);
}

#[test]
fn q_and_control_c_leave_and_c_alone_does_not() {
    let mut top = after_a_while();
    assert_eq!(press(&mut top, &[KeyCode::Char('q')]), Next::Quit);
    assert_eq!(press(&mut top, &[KeyCode::Char('c')]), Next::Continue);
    let control_c = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
    assert_eq!(top.press(control_c), Next::Quit);
}

#[test]
fn a_state_that_cannot_be_read_is_reported_and_the_last_one_stays() {
    let mut top = after_a_while();
    top.update_state(Err("state.json cannot be read: no".to_owned()));
    let text = shown(&mut top, 80, 24);
    assert!(text.contains("state.json cannot be read: no"), "{text}");
    assert!(text.contains("101 web"), "{text}");
}

#[test]
fn the_sparklines_have_the_peak_of_each_minute() {
    let mut top = Top::new(state());
    let vm = top.state.vms[0].vmid;
    for (after, need) in [(20, 3.0), (40, 1.0), (170, 2.0)] {
        let mut next = state();
        next.at = next.at + Duration::from_secs(after);
        next.vms[0].cpu.need = Reading::known(Resource::Cpu.amount(need), next.at, Source::Cgroup);
        top.update_state(Ok(next));
    }
    // The first state is of the last second of a minute.
    let needs: Vec<_> = top.trail.needs(vm, Resource::Cpu).collect();
    assert_eq!(needs, [Some(2.0), None, Some(3.0), Some(0.4)]);
}

#[test]
fn no_size_of_the_terminal_is_too_small() {
    let mut top = after_a_while();
    press(&mut top, &[KeyCode::Enter]);
    for (width, height) in [(1, 1), (3, 2), (20, 5), (79, 4)] {
        shown(&mut top, width, height);
    }
}
