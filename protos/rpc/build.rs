//! Generates messages and services of the conversations between processes.

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=../mill");
    let protos = ["agent", "api", "blobs", "certificates", "introspect", "log", "plane", "transfers"]
        .map(|name| format!("../mill/v1/{name}.proto"));
    // What is only passed on isn't copied.
    tonic_prost_build::configure().bytes(".mill.v1").compile_protos(&protos, &["..".to_owned()])
}
