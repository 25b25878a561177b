//! The path below which a reverse proxy serves the page, if the proxy keeps it in its requests.

use std::str::FromStr;

use hyper::Uri;

/// A path such as `/autoscale`, without a final slash. The default is the root.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BasePath(String);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BasePathError {
    /// A browser would not send the path as it is written.
    #[error("use a path such as /autoscale, of letters, digits and - _ . ~")]
    Malformed,
    /// Other nodes and Prometheus send requests to the path.
    #[error("/api and /metrics belong to the agent: choose another path")]
    Reserved,
}

impl FromStr for BasePath {
    type Err = BasePathError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.~".contains(c);
        let segments: Vec<_> = text.split('/').filter(|segment| !segment.is_empty()).collect();
        if segments.iter().any(|one| matches!(*one, "." | "..") || !one.chars().all(is_plain)) {
            return Err(BasePathError::Malformed);
        }
        if matches!(segments.first(), Some(&("api" | "metrics"))) {
            return Err(BasePathError::Reserved);
        }
        Ok(Self(segments.iter().flat_map(|one| ["/", *one]).collect()))
    }
}

impl BasePath {
    /// `uri` without the base path; `None` if it is not below that path.
    pub(super) fn strip(&self, uri: &Uri) -> Option<Uri> {
        let rest = uri.path_and_query()?.as_str().strip_prefix(&self.0)?;
        rest.starts_with('/').then(|| rest.parse().ok())?
    }

    /// The address of the page, if `uri` lacks only its final slash. Without it, the page's relative links lead out of
    /// the base path.
    pub(super) fn with_slash(&self, uri: &Uri) -> Option<String> {
        (!self.0.is_empty() && uri.path() == self.0).then(|| format!("{}/", self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_segments_are_removed() {
        for written in ["/tools/autoscale", "tools/autoscale/"] {
            let base: BasePath = written.parse().unwrap();
            for (asked, rest) in [
                ("/tools/autoscale/", Some("/")),
                ("/tools/autoscale/api/v1/x?a=/b", Some("/api/v1/x?a=/b")),
                ("/tools/autoscale", None),
                ("/tools/autoscaler/", None),
                ("/api/v1/health", None),
            ] {
                let stripped = base.strip(&asked.parse().unwrap());
                assert_eq!(stripped.map(|uri| uri.to_string()).as_deref(), rest);
            }
        }
    }

    #[test]
    fn a_path_that_cannot_work_is_refused() {
        for text in ["https://pve1/autoscale", "/a b", "/a?b", "/a/../b", "/ä"] {
            assert_eq!(text.parse::<BasePath>(), Err(BasePathError::Malformed));
        }
        for text in ["/api", "/api/v1", "metrics"] {
            assert_eq!(text.parse::<BasePath>(), Err(BasePathError::Reserved));
        }
        assert_eq!("/".parse(), Ok(BasePath::default()));
    }
}
