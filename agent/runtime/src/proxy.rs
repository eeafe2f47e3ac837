//! Exempts the coordinators from a workload's HTTP proxy, which would otherwise receive the run's token.

const PROXIES: [&str; 3] = ["http_proxy", "https_proxy", "all_proxy"];

/// Returns `NO_PROXY` and `no_proxy` extended by the hosts of the comma-separated `urls`, if a proxy is set.
pub(super) fn exemptions<'a>(
    urls: &str,
    variable: impl Fn(&str) -> Option<&'a str>,
) -> Vec<(&'static str, String)> {
    let value = |name: &str| variable(name).filter(|value| !value.is_empty());
    let is_set = |name: &str| value(name).or(value(&name.to_uppercase())).is_some();
    let hosts: Vec<String> = urls.split(',').filter_map(host).collect();
    if hosts.is_empty() || !PROXIES.into_iter().any(is_set) {
        return Vec::new();
    }
    // Some clients prefer `NO_PROXY` and others `no_proxy`, so an unset variable starts with the other's entries.
    let extend = |(name, other): (&'static str, &str)| {
        let list = value(name).or(value(other)).unwrap_or_default();
        let mut entries: Vec<&str> = list.split(',').map(str::trim).collect();
        entries.retain(|entry| !entry.is_empty());
        for host in &hosts {
            // Add nothing to a lone `*`, which matches every host only while it is the sole entry.
            if entries != ["*"] && !entries.contains(&host.as_str()) {
                entries.push(host);
            }
        }
        (name, entries.join(","))
    };
    [("NO_PROXY", "no_proxy"), ("no_proxy", "NO_PROXY")]
        .map(extend)
        .into()
}

fn host(url: &str) -> Option<String> {
    let url: http::Uri = url.trim().parse().ok()?;
    Some(url.host()?.trim_matches(['[', ']']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn lists(variables: &[(&str, &str)]) -> Vec<String> {
        let variables: BTreeMap<&str, &str> = variables.iter().copied().collect();
        let urls = "https://one:7070, https://[::1]:7070,https://one:7071";
        let lists = exemptions(urls, |name| variables.get(name).copied());
        lists.into_iter().map(|(_, list)| list).collect()
    }

    #[test]
    fn adds_coordinators_to_both_no_proxy_variables() {
        let proxy = ("https_proxy", "http://proxy.example");
        assert!(lists(&[("HTTP_PROXY", ""), ("NO_PROXY", "a")]).is_empty());
        assert_eq!(lists(&[("ALL_PROXY", proxy.1)]), ["one,::1"; 2]);
        assert_eq!(lists(&[proxy, ("NO_PROXY", "a, one,")]), ["a,one,::1"; 2]);
        assert_eq!(
            lists(&[proxy, ("NO_PROXY", "a"), ("no_proxy", "*")]),
            ["a,one,::1", "*"]
        );
    }
}
