//! Drives a headless Chromium by WebDriver (<https://www.w3.org/TR/webdriver2/>).

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::json::Fields as _;
use super::tool::Tool;
use super::world::SETTLES_WITHIN;
use super::{Context as _, Failed, PollResult, Running, until};

pub const TAB: &str = "\u{e004}";
pub const ENTER: &str = "\u{e007}";

const DRIVER: &str = "http://127.0.0.1:9515";

pub struct Browser {
    session: String,
    _driver: Running,
}

impl Browser {
    pub fn start(folder: &Path) -> Result<Self, Failed> {
        let mut driver = Command::new("chromedriver");
        driver.arg("--port=9515").env("HOME", folder);
        let driver = Running::start(driver).or_fail("can't run chromedriver (`cargo xtask install`)")?;
        until("chromedriver answers", SETTLES_WITHIN, || {
            Ok(PollResult::at(call("GET", "status", &Value::Null).is_ok(), ()))
        })?;
        // Root can't have the sandbox.
        let profile = format!("--user-data-dir={}", folder.join("chromium").display());
        let options = json!({ "args": ["--headless", "--no-sandbox", "--no-proxy-server", "--disable-dev-shm-usage", profile] });
        let wanted = json!({ "acceptInsecureCerts": true, "goog:chromeOptions": options, "goog:loggingPrefs": { "browser": "SEVERE" } });
        let session = call("POST", "session", &json!({ "capabilities": { "alwaysMatch": wanted } }))?;
        Ok(Self { session: session.text("/sessionId")?.to_owned(), _driver: driver })
    }

    pub fn open(&self, url: &str) -> Result<(), Failed> {
        self.post("url", &json!({ "url": url })).map(drop)
    }

    pub fn resize(&self, width: u32, height: u32) -> Result<(), Failed> {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.post("goog/cdp/execute", &json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": size }))
            .map(drop)
    }

    /// Types into whatever has the focus.
    pub fn press(&self, keys: &str) -> Result<(), Failed> {
        let strokes: Vec<Value> = keys
            .chars()
            .flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key })))
            .collect();
        self.post("actions", &json!({ "actions": [{ "type": "key", "id": "keyboard", "actions": strokes }] }))
            .map(drop)
    }

    /// Presses Tab until the link or button with this name has the focus, then Enter.
    pub fn choose(&self, name: &str) -> Result<(), Failed> {
        for _ in 0..200 {
            self.press(TAB)?;
            if self.evaluate("document.activeElement.ariaLabel ?? document.activeElement.textContent")?
                == name
            {
                return self.press(ENTER);
            }
        }
        Err(Failed::because(format!("the keyboard doesn't reach `{name}` in {}", self.text()?)))
    }

    /// Waits until the page has all these texts.
    pub fn shows(&self, texts: &[&str]) -> Result<(), Failed> {
        until(&format!("the browser shows {texts:?}"), SETTLES_WITHIN, || {
            let page = self.text()?;
            Ok(PollResult::at(texts.iter().all(|text| page.contains(text)), page))
        })
    }

    pub fn text(&self) -> Result<String, Failed> {
        Ok(self.evaluate("document.body.innerText")?.text("")?.to_owned())
    }

    pub fn evaluate(&self, expression: &str) -> Result<Value, Failed> {
        self.post("execute/sync", &json!({ "script": format!("return {expression}"), "args": [] }))
    }

    /// Returns the exceptions, violations of the content security policy and failed requests since the last call.
    pub fn errors(&self) -> Result<Vec<Value>, Failed> {
        Ok(self.post("se/log", &json!({ "type": "browser" }))?.list("")?.to_vec())
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value, Failed> {
        call("POST", &format!("session/{}/{path}", self.session), body)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        drop(call("DELETE", &format!("session/{}", self.session), &Value::Null));
    }
}

fn call(method: &str, path: &str, body: &Value) -> Result<Value, Failed> {
    let body = (!body.is_null()).then(|| ["--json".to_owned(), body.to_string()]);
    let curl = Tool::new("curl").args(["-sS", "--noproxy", "*", "-X", method, &format!("{DRIVER}/{path}")]);
    let answer: Value = serde_json::from_str(&curl.args(body.into_iter().flatten()).run()?).or_fail(path)?;
    match answer.pointer("/value/error") {
        Some(_) => Err(Failed::because(format!("{path}: {}", answer.at("/value/message")?))),
        None => answer.at("/value").cloned(),
    }
}
