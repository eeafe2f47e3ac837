//! What a run asks of the node that starts it, and the scheduler need not know.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The least and the most size of `/dev/shm` that a run may ask for, in MiB.
const SHM_SIZES_MIB: std::ops::RangeInclusive<u64> = 1..=16 * 1024 * 1024;

/// In bytes. The name is also the value of a cost tag.
const LONGEST_FUNCTION_NAME: usize = 128;

/// How a node starts the processes of a run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LaunchOptions {
    /// Size of `/dev/shm` in the run's container, in MiB. Data loaders pass batches through it. Absent: as much as the
    /// container may use of memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shm_size_mib: Option<u64>,
    /// Name of the pipeline that the run drives. Such a run can reach the API from within a container, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pipeline: Option<String>,
}

impl LaunchOptions {
    /// Whether nothing is asked for.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The feature level that every coordinator needs before a run may ask for this.
    pub fn feature_level(&self) -> u32 {
        match (&self.pipeline, self.shm_size_mib) {
            (Some(_), _) => 12,
            (None, Some(_)) => 11,
            (None, None) => 0,
        }
    }

    /// Checks the options of a run.
    ///
    /// # Errors
    ///
    /// What was given, and what is allowed.
    pub fn check(&self, is_in_container: bool) -> Result<(), (String, String)> {
        self.pipeline
            .as_deref()
            .map_or(Ok(()), check_function_name)?;
        let Some(size_mib) = self.shm_size_mib else {
            return Ok(());
        };
        if !is_in_container {
            return Err((
                "only a container has a /dev/shm of its own, and this run has no image".to_owned(),
                "a shared memory size together with an image".to_owned(),
            ));
        }
        if !SHM_SIZES_MIB.contains(&size_mib) {
            return Err((
                format!("{size_mib} MiB is no size for /dev/shm"),
                format!("{} to {} MiB", SHM_SIZES_MIB.start(), SHM_SIZES_MIB.end()),
            ));
        }
        Ok(())
    }

    /// As agents receive it: empty where nothing is asked for.
    pub fn to_wire(&self) -> String {
        match self.is_default() {
            true => String::new(),
            false => serde_json::to_string(self).expect("numbers and text are JSON"),
        }
    }

    /// Reads [`Self::to_wire`].
    ///
    /// # Errors
    ///
    /// It is none, or has an option that this program does not know.
    pub fn from_wire(text: &str) -> Result<Self, serde_json::Error> {
        match text {
            "" => Ok(Self::default()),
            text => serde_json::from_str(text),
        }
    }
}

/// Checks the name of a pipeline or step, which is that of a Python function.
///
/// # Errors
///
/// What was given, and what is allowed.
pub fn check_function_name(name: &str) -> Result<(), (String, String)> {
    let is_word = name
        .chars()
        .all(|letter| letter.is_alphanumeric() || letter == '_');
    if is_word && (1..=LONGEST_FUNCTION_NAME).contains(&name.len()) {
        return Ok(());
    }
    Err((
        format!("{name:?} is not the name of a function"),
        format!("letters, digits and '_', up to {LONGEST_FUNCTION_NAME} bytes"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_memory_is_for_containers_and_has_a_size() {
        let asking = |shm_size_mib| LaunchOptions {
            shm_size_mib,
            pipeline: None,
        };
        for (options, is_in_container, is_allowed) in [
            (asking(None), false, true),
            (asking(Some(8192)), true, true),
            (asking(Some(8192)), false, false),
            (asking(Some(0)), true, false),
            (asking(Some(u64::MAX)), true, false),
        ] {
            assert_eq!(
                options.check(is_in_container).is_ok(),
                is_allowed,
                "{options:?}"
            );
            assert_eq!(
                LaunchOptions::from_wire(&options.to_wire()).unwrap(),
                options
            );
        }
        assert_eq!(asking(None).to_wire(), "");
        assert!(LaunchOptions::from_wire(r#"{"of_a_later_release":1}"#).is_err());
    }
}
