//! The rules of nftables use only expressions that the kernels of LinuxKit (Docker Desktop), WSL2 and the Raspberry Pi all have.

use regex::Regex;

use crate::{code_of, is_product, production_lines, rust_files, shown};

/// The syntax that needs an option which one of these kernels lacks, with that option.
const MISSING: [(&str, &str); 10] = [
    (r"\bfib [sdmio]", "NFT_FIB_IPV4"),
    (r"\bnumgen\b", "NFT_NUMGEN"),
    (r"\bsocket (transparent|mark|wildcard|cgroupv2)\b", "NFT_SOCKET"),
    (r"\bquota (over|until|name|[0-9{])", "NFT_QUOTA"),
    (r"\bsynproxy\b", "NFT_SYNPROXY"),
    (r"\bipsec (in|out)\b", "NFT_XFRM"),
    (r"\bosf (ttl|name|version)\b", "NFT_OSF"),
    (r"\bflow (add|offload) @", "NFT_FLOW_OFFLOAD"),
    (r"\b(dup|fwd) to\b", "NFT_DUP_NETDEV"),
    (r"\b[io]brname\b", "NFT_BRIDGE_META"),
];

#[test]
fn rules_need_nothing_that_a_common_kernel_lacks() {
    let missing = MISSING.map(|(syntax, option)| (Regex::new(syntax).expect("a pattern"), option));
    let mut wrong = Vec::new();

    // Only this crate writes rules.
    let writes_rules = |name: &str| name.starts_with("netproxy/src/");

    for file in rust_files() {
        if !is_product(&file) || !writes_rules(&shown(&file)) {
            continue;
        }

        for (number, line) in production_lines(&file) {
            for (syntax, option) in &missing {
                if syntax.is_match(code_of(&line)) {
                    wrong.push(format!("{}:{number}: needs CONFIG_{option}", shown(&file)));
                }
            }
        }
    }

    assert!(
        wrong.is_empty(),
        "see the section Kernel in docs/start/requirements.md:\n{}",
        wrong.join("\n")
    );
}
