//! Shortens product names to the model names that users request: "NVIDIA A100-SXM4-80GB" becomes "A100-80G".
//!
//! GPUs that are equivalent for a training script share a name. The vendor, form factor and memory type are dropped,
//! and the memory size is retained.

/// Advertised memory sizes. The driver reports slightly less (15 GiB for a 16 GB T4), so sizes are rounded up.
const ADVERTISED_GIB: [u32; 27] = [
    2, 3, 4, 6, 8, 10, 11, 12, 16, 20, 24, 32, 40, 48, 64, 72, 80, 94, 96, 120, 128, 141, 144, 180,
    192, 256, 288,
];

const IGNORED_WORDS: [&str; 9] = [
    "nvidia",
    "tesla",
    "geforce",
    "quadro",
    "generation",
    "pcie",
    "nvl",
    "gpu",
    "graphics",
];

/// Returns the short GPU model name for an NVML product name and memory size.
pub fn shorten(name: &str, memory_mib: u64) -> String {
    let mut words = Vec::new();
    let mut labelled_gib = None;
    let mut slice = None;
    let mut parts = name
        .split(|letter: char| letter.is_whitespace() || letter == '-')
        .filter(|word| !word.is_empty());
    while let Some(word) = parts.next() {
        let lower = word.to_ascii_lowercase();
        if lower == "mig" {
            // A MIG instance is named after its profile, e.g. "MIG 1g.10gb".
            slice = parts.next().map(str::to_ascii_lowercase);
        } else if let Some(gib) = parse_gigabytes(&lower) {
            labelled_gib = Some(gib);
        } else if !IGNORED_WORDS.contains(&lower.as_str())
            && !lower.starts_with("sxm")
            && !lower.starts_with("hbm")
        {
            words.push(sanitize(word));
        }
    }
    words.retain(|word| !word.is_empty());
    let family = if words.is_empty() {
        "GPU".to_owned()
    } else {
        words.join("-")
    };
    match slice {
        Some(profile) => format!("{family}-{}", sanitize(&profile)),
        None => format!("{family}-{}G", memory_gib(labelled_gib, memory_mib)),
    }
}

/// Parses a size such as "80gb".
fn parse_gigabytes(word: &str) -> Option<u32> {
    word.strip_suffix("gb")?.parse().ok()
}

/// Keeps only letters, digits and dots, so that the name is easy to type in a shell.
fn sanitize(word: &str) -> String {
    word.chars()
        .filter(|letter| letter.is_ascii_alphanumeric() || *letter == '.')
        .collect()
}

fn memory_gib(labelled_gib: Option<u32>, memory_mib: u64) -> u64 {
    // Ignore the memory size in the name if the driver reports a very different one: a "GH200 480GB" has 96 GB.
    if let Some(gib) = labelled_gib.map(u64::from)
        && memory_mib.abs_diff(gib * 1024) * 100 <= gib * 1024 * 15
    {
        return gib;
    }
    ADVERTISED_GIB
        .iter()
        .map(|gib| u64::from(*gib))
        .find(|gib| gib * 1024 >= memory_mib)
        .unwrap_or_else(|| memory_mib.div_ceil(1024))
}

#[cfg(test)]
mod tests {
    use super::shorten;

    #[test]
    fn shortens_known_product_names() {
        let table = [
            ("NVIDIA A100-SXM4-80GB", 81_920, "A100-80G"),
            ("NVIDIA A100-PCIE-40GB", 40_960, "A100-40G"),
            ("NVIDIA A100 80GB PCIe", 81_920, "A100-80G"),
            ("NVIDIA H100 80GB HBM3", 81_559, "H100-80G"),
            ("NVIDIA H100 PCIe", 81_559, "H100-80G"),
            ("NVIDIA H100 NVL", 95_830, "H100-94G"),
            ("NVIDIA H200", 143_771, "H200-141G"),
            ("NVIDIA H20", 97_871, "H20-96G"),
            ("NVIDIA B200", 183_359, "B200-180G"),
            ("NVIDIA GH200 480GB", 97_871, "GH200-96G"),
            ("NVIDIA GeForce RTX 4090", 24_564, "RTX-4090-24G"),
            ("NVIDIA GeForce RTX 2080 Ti", 11_264, "RTX-2080-Ti-11G"),
            ("NVIDIA RTX 6000 Ada Generation", 49_140, "RTX-6000-Ada-48G"),
            ("NVIDIA RTX A6000", 49_140, "RTX-A6000-48G"),
            ("NVIDIA L40S", 46_068, "L40S-48G"),
            ("NVIDIA L4", 23_034, "L4-24G"),
            ("NVIDIA A10G", 23_028, "A10G-24G"),
            ("Tesla T4", 15_360, "T4-16G"),
            ("Tesla V100-SXM2-32GB", 32_768, "V100-32G"),
            ("NVIDIA A100-SXM4-80GB MIG 1g.10gb", 9_728, "A100-1g.10gb"),
        ];
        for (name, memory_mib, short) in table {
            assert_eq!(shorten(name, memory_mib), short, "{name}");
        }
    }

    #[test]
    fn sanitizes_unknown_product_names() {
        assert_eq!(shorten("", 1_024), "GPU-2G");
        assert_eq!(shorten("NVIDIA Z9 (rev/2) ™", 400_000), "Z9-rev2-391G");
    }
}
