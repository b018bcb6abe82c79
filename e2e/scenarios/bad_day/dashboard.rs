//! The bad day in a browser, by keyboard alone.

use std::path::Path;

use super::{MARKUP, SENTENCES};
use crate::harness::browser::{Browser, ENTER};
use crate::harness::cli::Mill;
use crate::harness::failed::expect;
use crate::harness::http::Answer;
use crate::harness::json::Fields as _;
use crate::harness::world::SETTLES_WITHIN;
use crate::harness::{Failed, PollResult, until};

/// The key of each page, and texts that it has.
const PAGES: [(&str, [&str; 2]); 7] = [
    ("3", ["blog #", "failed"]),
    ("4", ["node-3", "down"]),
    ("5", ["shop/data", "100 %"]),
    ("6", ["shop.example.com/", "expired"]),
    ("7", ["node_registered", "alloc_waiting"]),
    ("8", ["runtime-probe", "name-server"]),
    ("2", ["shop/worker", "0 of 1"]),
];

pub(super) fn finds_and_acts(
    folder: &Path,
    mill: &Mill,
    visit: impl Fn() -> Result<Answer, Failed>,
) -> Result<(), Failed> {
    let browser = Browser::start(folder)?;
    let sign_in = |role: &str| {
        browser.press(&format!(
            "{}{ENTER}",
            mill.json(&["token", "create", "--role", role, "--name", role])?.text("/token")?
        ))?;
        browser.shows(&[&format!("({role})")])
    };
    browser.resize(1200, 900)?;
    browser.open("https://10.77.0.1:4400/ui")?;
    browser.shows(&["Token"])?;
    sign_in("viewer")?;
    browser.shows(&SENTENCES)?;
    until("the plots have requests and memory", SETTLES_WITHIN * 3, || {
        visit()?;
        let labels = browser
            .evaluate("[...document.querySelectorAll('svg')].map((plot) => plot.ariaLabel).join()")?
            .to_string();
        Ok(PollResult::at(
            labels.contains("Latency") && !labels.contains("at most 0 ms") && !labels.contains("at most 0,"),
            labels,
        ))
    })?;

    browser.resize(390, 844)?;
    fits(&browser)?;
    for (key, texts) in PAGES {
        browser.press(key)?;
        browser.shows(&texts)?;
        fits(&browser)?;
    }
    browser.choose("shop/worker")?;
    browser.shows(&[MARKUP, "Logs", "Last crash"])?;
    fits(&browser)?;
    let page = browser.text()?;
    expect(
        !page.contains("Scale") && browser.evaluate("document.images.length")? == 0,
        "a viewer only reads, and text stays text",
        page,
    )?;
    let errors = browser.errors()?;
    expect(errors.is_empty(), "the browser has no errors", errors)?;

    mill.ok(&["token", "revoke", "viewer"])?;
    browser.shows(&["it was revoked"])?;
    sign_in("deployer")?;
    browser.press("2")?;
    browser.shows(&["shop/web"])?;
    browser.choose("shop/web")?;
    browser.shows(&["Scale"])?;
    browser.choose("Scale shop/web")?;
    browser.press(&format!("1{ENTER}"))?;
    browser.shows(&["1 of 1 healthy"])
}

fn fits(browser: &Browser) -> Result<(), Failed> {
    let excess =
        browser.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth")?;
    expect(excess == 0, "the page is no wider than the screen", (browser.evaluate("location.hash")?, excess))
}
