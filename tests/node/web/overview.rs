//! The table of the VMs, in a real Chromium.

use super::browser::Browser;
use super::site::{ROOT, Site};

#[test]
#[ignore = "needs chromium-driver"]
fn a_reason_stands_out_only_if_status_also_colours_it() {
    let config = "profiles: {default: {mode: recommend, memory: {method: off}}}\nvms: {101: {cpu: {min: 4}}}\n";
    let site = Site::with(config, &[]);
    let browser = Browser::open(1280, false);
    for view in ["", "#/cluster"] {
        browser.go_as(ROOT, &format!("{}{view}", site.url()));
        for (text, class) in [("the size is fixed", "soft"), ("recommend", "")] {
            let found = format!(
                "[...document.querySelectorAll('td p')].find((p) => p.textContent.includes('{text}'))"
            );
            crate::support::eventually(text, || {
                browser.run(&format!("return {found}?.className")) == class
            });
        }
    }
}
