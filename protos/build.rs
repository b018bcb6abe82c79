//! Generates the messages from `mill/v1/*.proto`.

use std::io::Result;

fn main() -> Result<()> {
    let files = [
        "access",
        "adoption",
        "spec",
        "cloud",
        "domain",
        "image_update",
        "notify",
        "rehearsal",
        "timeline",
        "volume",
        "state",
        "command",
        "gossip",
        "mirror",
        "volume_mirror",
    ]
    .map(|name| format!("mill/v1/{name}.proto"));
    println!("cargo::rerun-if-changed=mill");
    // Maps in an order: the same state has the same bytes on every node.
    prost_build::Config::new().btree_map(["."]).compile_protos(&files, &["."])
}
