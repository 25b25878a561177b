//! The start page and its table of guests, in a real Chromium.

use serde_json::json;

use super::browser::Browser;
use super::site::{ALICE, ROOT, Site};
use crate::support::{QUICK, eventually};

const ROWS: &str = "[...document.querySelectorAll('.guests tbody th')]";

#[test]
#[ignore = "needs chromium-driver"]
fn a_reason_stands_out_only_if_status_also_colours_it() {
    let config = "profiles: {default: {mode: recommend, memory: {method: off}}}\n\
                  vms: {101: {cpu: {min: 4}}, 102: {cpu: {method: off}}}\n";
    let site = Site::with(config, &[]);
    let browser = Browser::open(1280, false);
    for view in ["", "#/cluster"] {
        browser.go_as(ROOT, &format!("{}{view}", site.url()));
        for (vmid, class) in [(102, "managed"), (101, "managed notable")] {
            let found = format!("document.querySelector('tr:has([href$=\"/{vmid}\"]) .managed')");
            eventually(class, || browser.run(&format!("return {found}?.className")) == class);
        }
    }
}

#[test]
#[ignore = "needs chromium-driver"]
fn the_guests_of_a_filter_are_released_and_managed_after_a_preview() {
    let site = Site::with("profiles: {default: {mode: observe}}\n", &[]);
    let is_tagged = |file: &str| {
        site.node.read(&format!("etc/pve/nodes/pve1/{file}.conf")).contains("tags: autoscale")
    };
    let browser = Browser::open(1280, false);
    browser.go_as(ROOT, &format!("{}#/?kind=VM", site.url()));
    browser.says("4 of 5");
    for (action, before, after) in [("Release", true, "1 managed"), ("Manage", false, "5 managed")]
    {
        browser.run("document.querySelector('thead input').click()");
        browser.click(&format!("{action} 4…"));
        browser.says("Nothing has changed yet");
        assert_eq!(is_tagged("qemu-server/102"), before);
        assert_eq!(browser.barriers(), "");
        browser.click(&format!("{action} 4 guests"));
        browser.says("Finished: 4 done.");
        browser.click("Close");
        browser.says(after);
        assert_eq!(["qemu-server/102", "lxc/200"].map(is_tagged), [!before, true]);
    }
    assert_eq!(browser.complaints(), [""; 0], "no request was refused");
}

/// Gives VMs 101 and 102 a smaller recommended size, and VM 104 one that needs more days of data.
const ADVISED: &str = "
const send = fetch;
window.fetch = async (path, request) => {
  const response = await send(path, request);
  if (!path.includes('/overview') || !response.ok) return response;
  const {data} = await response.json();
  const guest = (id) => data.report.guests.find(({vmid}) => vmid == id);
  Object.assign(guest(104).memory, {size: 1536, advised: null, no_advice: 'too_early', holds_from: '2027-03-08T12:00:00Z'});
  for (const id of [101, 102]) Object.assign(guest(id).memory, {size: 1536, advised: 1536, no_advice: null});
  return new Response(JSON.stringify({data}), {headers: response.headers});
};
";

#[test]
#[ignore = "needs chromium-driver"]
fn a_size_is_offered_only_with_enough_data_and_the_right_to_set_it() {
    let site = Site::with("profiles: {default: {mode: observe}}\n", &[]);
    let browser = Browser::open(1280, false);
    browser.before_each_page(ADVISED);
    browser.go_as(ALICE, &site.url());
    browser.says("~1.5 GiB from 8 Mar");
    browser.run("document.querySelector('thead input').click()");
    browser.says("3 selected");
    // Alice may change only VM 101, and may not replace the limits of the configuration.
    let offers =
        "return [...document.querySelectorAll('.selection button')].map(one => one.innerText)";
    eventually("the rights are known", || browser.run(offers) != json!([]));
    assert_eq!(browser.run(offers), json!(["Set 1 size…"]));
    browser.run("document.querySelector('.selection button').click()");
    browser.says("Left out. 1.5 GiB is provisional until 8 Mar");
    browser.says("Nothing has changed yet");
    assert_eq!(browser.complaints(), [""; 0]);
}

/// Lets the agent leave VM 101 out after its preview, and holds back the overviews from then on.
const LEFT_OUT: &str = "{
const send = fetch;
let isSet = false;
window.fetch = async (path, request) => {
  if (isSet && path.includes('/overview')) await new Promise((done) => (window.answer = () => ((isSet = false), done())));
  if (!path.endsWith('/101/rightsize')) return send(path, request);
  isSet = !JSON.parse(request.body).dry_run;
  const data = isSet ? {done: true} : {memory: {from: 2048, to: 1536}};
  return Response.json({data, printout: {text: 'Left out, memory of 101', has_warning: isSet, has_changes: !isSet}});
};
}";

#[test]
#[ignore = "needs chromium-driver"]
fn a_guest_that_is_left_out_is_not_done_and_a_slow_overview_has_a_sign() {
    let site = Site::with("profiles: {default: {mode: observe}}\n", &[]);
    let browser = Browser::open(1280, false);
    browser.before_each_page(ADVISED);
    browser.before_each_page(LEFT_OUT);
    browser.go_as(ROOT, &format!("{}#/vm/101", site.url()));
    browser.click("Set this size…");
    browser.click("Set the size of 1 guest");
    browser.says("Finished: 0 done, 1 left out.");
    browser.click("Close");
    browser.says("Loading the new state");
    eventually("the overview has arrived", || {
        browser.run("window.answer?.()");
        !browser.text().contains("Loading the new state")
    });
}

#[test]
#[ignore = "needs chromium-driver"]
fn a_user_who_may_only_see_a_guest_is_offered_nothing() {
    let site = Site::with(QUICK, &[]);
    let browser = Browser::open(1280, false);
    browser.go_as(ALICE, &format!("{}#/?q=mail", site.url()));
    browser.says("1 of 3");
    browser.run("document.querySelector('thead input').click()");
    browser.says("Your permissions allow no change");
    let answer = site.get(ALICE, "overview");
    assert!(answer.contains("\"physical_mib\":null") && !answer.contains("secret"), "{answer}");
}

/// Makes the report a day old, with VM 101 starved of CPU.
const OUTDATED: &str = "
const send = fetch;
window.fetch = async (path, request) => {
  const response = await send(path, request);
  if (!path.includes('/overview') || !response.ok) return response;
  const {data} = await response.json();
  const guest = data.report.guests.find(({vmid}) => vmid == 101);
  guest.verdict = guest.cpu.verdict = 'starved';
  data.report.at = new Date(Date.now() - 86400000).toISOString();
  return new Response(JSON.stringify({data}), {headers: response.headers});
};
";

#[test]
#[ignore = "needs chromium-driver"]
fn a_scale_up_ends_the_verdict_of_an_older_report() {
    let site = Site::with("check_interval: 1s\nprofiles: {default: {mode: observe}}\n", &[]);
    let browser = Browser::open(1280, false);
    browser.before_each_page(OUTDATED);
    browser.go_as(ROOT, &site.url());
    let verdict = "return document.querySelector('tr:has([href$=\"/101\"]) .verdict')?.innerText";
    eventually("VM 101 is starved", || browser.run(verdict) == "starved");
    site.node.write_config(QUICK);
    let reloaded =
        browser.wait_for("import('/live.js').then(({ask}) => ask('node/reload', 'POST'))");
    assert!(reloaded.is_object(), "{reloaded}");
    eventually("the verdict is over", || {
        browser.run(verdict).as_str().is_some_and(|it| it != "starved")
    });
    assert!(site.node.vm(101).vcpus > 1);
}

/// Leaves each further request for an overview without a response.
const NO_MORE_OVERVIEWS: &str = "
const send = fetch;
window.fetch = (path, request) => path.includes('/overview') ? new Promise(() => {}) : send(path, request);
";

#[test]
#[ignore = "needs chromium-driver"]
fn the_table_and_its_selection_stay_while_a_new_overview_is_slow() {
    let site = Site::with(QUICK, &[]);
    for view in ["#/", "#/cluster"] {
        let browser = Browser::open(1280, false);
        browser.before_each_page("window.elapsed = 0; performance.now = () => elapsed");
        browser.go_as(ROOT, &format!("{}{view}", site.url()));
        browser.says("102 mail");
        browser.click("Configuration");
        eventually("the view is left", || browser.run(&format!("return {ROWS}.length")) == 0);
        browser.run(NO_MORE_OVERVIEWS);
        browser.run(&format!("location.hash = '{view}'"));
        browser.says("102 mail");
        browser.run("document.querySelector('thead input').click()");
        browser.says("5 selected");

        browser.run("elapsed = 60000");
        // The view is drawn again with each decision.
        let decided = "return document.querySelector('.pulse').title";
        let before = browser.run(decided);
        eventually("the agent decides", || browser.run(decided) != before);
        assert!(browser.text().contains("5 selected"), "{view}");
    }
}

/// Makes 1,000 guests of the first one, and notes the time from their arrival to the first frame with the table.
const THOUSAND: &str = "
const send = fetch;
window.fetch = async (path, request) => {
  const response = await send(path, request);
  if (!path.includes('/overview') || !response.ok) return response;
  const {data} = await response.json();
  const [guest] = data.report.guests;
  for (const need of [guest.cpu, guest.memory]) need.chart = Array.from({length: 48}, (_, i) => need.has * i / 48);
  data.report.guests = Array.from({length: 1000}, (_, i) => ({...guest, vmid: 1000 + i, name: `guest-${i}`, freed_mib: i}));
  const began = performance.now();
  const wait = () => document.querySelector('.guests') ? setTimeout(() => window.took ??= (window.stood = performance.now()) - began) : requestAnimationFrame(wait);
  requestAnimationFrame(wait);
  return new Response(JSON.stringify({data}), {headers: response.headers});
};
";

/// Scrolls up by two rows a frame for two seconds, and gives the median and the 95th percentile of a frame's duration.
const SCROLL: &str = "(async () => {
  const times = [];
  for (; times.length < 2 || times.at(-1) < times[0] + 2000; scrollBy(0, -56)) times.push(await new Promise(requestAnimationFrame));
  const frames = times.slice(1).map((time, i) => Math.round(time - times[i])).sort((a, b) => a - b);
  return [0.5, 0.95].map(quantile => frames[Math.floor(quantile * frames.length)]);
})()";

#[test]
#[ignore = "needs chromium-driver"]
fn of_a_thousand_guests_fifteen_are_in_view_and_few_are_drawn() {
    let site = Site::with(QUICK, &[]);
    let browser = Browser::open(1440, false);
    browser.before_each_page(THOUSAND);
    browser.go_as(ROOT, &site.url());
    browser.says("1999 guest-999");
    let in_view = browser.run(&format!(
        "return {ROWS}.filter(row => row.getBoundingClientRect().bottom <= innerHeight).length"
    ));
    assert!(in_view.as_u64() >= Some(15), "{in_view}");
    browser.click("Guest");
    browser.says("1000 guest-0");
    assert_eq!(browser.run("return location.hash"), json!("#/?by=vm"));
    browser.run("scrollTo(0, 1e6)");
    browser.says("1999 guest-999");
    assert!(browser.run(&format!("return {ROWS}.length")).as_u64() < Some(150));
    // Rows that were drawn before appear again.
    for (top, row) in [(0, "1000 guest-0"), (1_000_000, "1999 guest-999")] {
        browser.run(&format!("scrollTo(0, {top})"));
        browser.says(row);
    }
    println!(
        "the table took {} ms, and stood {} ms after the start of the page; frames while scrolling, p50 and p95: {} ms",
        browser.run("return Math.round(took)"),
        browser.run("return Math.round(stood)"),
        browser.wait_for(SCROLL)
    );
}

/// Adds a copy of this node, and a node without an agent.
const THREE_NODES: &str = "
const send = fetch;
window.fetch = async (path, request) => {
  const response = await send(path, request);
  if (!path.includes('/cluster') || !response.ok) return response;
  const {data} = await response.json();
  data.nodes.push(JSON.parse(JSON.stringify(data.nodes[0]).replaceAll('pve1', 'pve2')));
  if (data.missing) data.missing.push({node: 'pve3', why: 'no connection', no_agent: true});
  else data.nodes.push({node: 'pve3', online: true, agent: null, attention: ['no agent']});
  return new Response(JSON.stringify({data}), {headers: response.headers});
};
";

#[test]
#[ignore = "needs chromium-driver"]
fn the_cluster_has_sums_and_one_quiet_line_for_a_node_without_an_agent() {
    let site = Site::with(QUICK, &[]);
    let browser = Browser::open(1440, false);
    browser.before_each_page(THREE_NODES);
    browser.go_as(ROOT, &format!("{}#/cluster", site.url()));
    for text in ["Total\t10\t10", "102 mail on pve2", "pve3 has no agent"] {
        browser.says(text);
    }
    assert_eq!(browser.text().matches("pve3").count(), 1);
    assert_eq!(browser.barriers(), "");
}

/// Makes VM 101 a VM of 8 GiB from which the agent has reclaimed 3 GiB.
const RECLAIMED: &str = "
const send = fetch;
window.fetch = async (path, request) => {
  const response = await send(path, request);
  if (!path.endsWith('/node') || !response.ok) return response;
  const {data} = await response.json();
  const vm = data.vms.find(({vmid}) => vmid == 101);
  vm.configured_memory = 8192;
  Object.assign(vm.memory, {allocation: 5120, reason: {code: 'lends', original: {memory: 8192}}});
  return new Response(JSON.stringify({data}), {headers: response.headers});
};
";

#[test]
#[ignore = "needs chromium-driver"]
fn the_page_of_a_guest_says_first_how_much_memory_is_reclaimed_and_why() {
    let site = Site::with(QUICK, &[]);
    let browser = Browser::open(1280, false);
    browser.before_each_page(RECLAIMED);
    browser.go_as(ROOT, &format!("{}#/vm/101", site.url()));
    let text = "Has 5 GiB of the configured 8 GiB. \
                The agent has reclaimed 3 GiB because the node was low on memory.";
    browser.says(text);
    let first = browser.run("return document.querySelector('.card').innerText");
    assert!(first.as_str().unwrap().contains(text), "{first}");
}
