//! The memory and the cores that the machine and its control groups give this process, and when the machine started.
//!
//! A file that is missing or has an unknown format sets no limit, because containers hide many of them.

use std::path::Path;
use std::time::{Duration, SystemTime};

/// The engine's default is this part of the memory. The rest is for PostgreSQL, the kernel's cache, and the engine's
/// allocations that its limit does not count.
const MEMORY_SHARE: u64 = 4;
/// Beyond [`AMPLE_MB`], the default grows only with the cores that can work on the memory.
const CORE_MB: u64 = 1024;
/// This allows moderate sorts and joins.
const AMPLE_MB: u64 = 2048;
/// The memory per thread from which the default thread count is derived. A thread that updates wide rows holds a 100 MB
/// input page, an output page and its pending rows.
pub const THREAD_MEMORY_MB: u64 = 512;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Machine {
    /// The smallest of the physical memory and the limits of the control groups, if any of them is known.
    pub memory_mb: Option<u64>,
    pub cores: u32,
}

impl Machine {
    pub fn detect() -> Self {
        // The standard library applies the affinity mask and the CPU quotas of the control group and its ancestors.
        let cores = std::thread::available_parallelism().map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(1));
        let read = |path: &Path| std::fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Self { memory_mb: memory_bytes(&read).map(|bytes| bytes >> 20), cores }
    }

    /// Returns the memory that the engine takes for all databases together, unless it is configured.
    pub fn default_memory_total_mb(self) -> u64 {
        let useful_mb = AMPLE_MB.max(u64::from(self.cores) * CORE_MB);
        let total_mb = self.memory_mb.map_or(AMPLE_MB, |memory_mb| useful_mb.min(memory_mb / MEMORY_SHARE));
        total_mb.max(crate::config::ENGINE_MEMORY_LIMIT_MIN_MB)
    }

    /// Returns the engine's total memory and the limit of each instance, from those that are configured.
    pub fn memory_limits(self, total_mb: Option<u64>, limit_mb: Option<u64>) -> (Option<u64>, u64) {
        match (total_mb, limit_mb) {
            // A configured limit is promised to each instance, so no default total may take it away.
            (None, Some(limit_mb)) => (None, limit_mb),
            (total_mb, limit_mb) => {
                let total_mb = total_mb.unwrap_or_else(|| self.default_memory_total_mb());
                (Some(total_mb), limit_mb.unwrap_or(total_mb).min(total_mb))
            }
        }
    }

    /// Returns the number of threads of an instance with this limit, unless that number is configured.
    pub fn default_threads(self, memory_limit_mb: u64) -> u32 {
        let fitting = u32::try_from(memory_limit_mb / THREAD_MEMORY_MB).unwrap_or(u32::MAX);
        fitting.min(self.cores).clamp(1, crate::config::ENGINE_THREADS_MAX)
    }
}

/// Returns when the machine started. Writes from before that time are lost unless they had reached the disk.
pub fn boot_time() -> Option<SystemTime> {
    let seconds = number_after(&std::fs::read_to_string("/proc/stat").ok()?, "btime ")?;
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}

/// Returns the content of a file.
type Read<'a> = &'a dyn Fn(&Path) -> Option<String>;

fn memory_bytes(read: Read<'_>) -> Option<u64> {
    let text = |path: &str| read(Path::new(path)).unwrap_or_default();
    let physical = number_after(&text("/proc/meminfo"), "MemTotal:").map(|kb| kb.saturating_mul(1024));
    let (groups, mounts) = (text("/proc/self/cgroup"), text("/proc/self/mountinfo"));
    mounts.lines().filter_map(|mount| limit_in_mount(mount, &groups, read)).chain(physical).min()
}

/// Returns the lowest limit of the process's group and its ancestors, if a line of `mountinfo` describes a hierarchy that
/// controls memory.
fn limit_in_mount(mount: &str, groups: &str, read: Read<'_>) -> Option<u64> {
    let (place, file_system) = mount.split_once(" - ")?;
    let (mut place, mut file_system) = (place.split(' '), file_system.split(' '));
    let (root, mount_point) = (place.nth(3)?, Path::new(place.next()?));
    // The only hierarchy of version 2 has no controllers in its name.
    let controller = match file_system.next()? {
        "cgroup2" => "",
        "cgroup" if lists(file_system.nth(1)?, "memory") => "memory",
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        lists(controllers, controller).then_some(Path::new(path))
    })?;
    // A container may have only a part of the hierarchy mounted. This file writes a backslash, as in the names of
    // systemd's units, as an octal escape.
    let own = mount_point.join(group.strip_prefix(root.replace(r"\134", r"\")).ok()?);
    own.ancestors().take_while(|group| group.starts_with(mount_point)).filter_map(|group| limit_of(group, read)).min()
}

fn limit_of(group: &Path, read: Read<'_>) -> Option<u64> {
    let text = |name: &str| read(&group.join(name)).unwrap_or_default();
    // Above `memory.high`, the kernel all but stops the processes. The word "max" stands for no limit.
    let own = ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|name| text(name).trim().parse::<u64>().ok());
    // Version 1 also reports the limits of the ancestors that a container cannot see.
    own.into_iter().flatten().chain(number_after(&text("memory.stat"), "hierarchical_memory_limit ")).min()
}

fn lists(list: &str, name: &str) -> bool {
    list.split(',').any(|item| item == name)
}

fn number_after(text: &str, label: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: Machine = Machine { memory_mb: Some(16_384), cores: 6 };

    #[test]
    fn threads_follow_the_memory_up_to_the_cores() {
        assert_eq!([64, 512, 2048, 1 << 20].map(|limit_mb| MACHINE.default_threads(limit_mb)), [1, 1, 4, 6]);
    }

    #[test]
    fn only_a_configured_total_reduces_a_configured_limit() {
        assert_eq!(MACHINE.memory_limits(None, None), (Some(4096), 4096));
        assert_eq!(MACHINE.memory_limits(None, Some(9000)), (None, 9000));
        assert_eq!(MACHINE.memory_limits(Some(9000), None), (Some(9000), 9000));
        assert_eq!(MACHINE.memory_limits(Some(1000), Some(300)), (Some(1000), 300));
        assert_eq!(MACHINE.memory_limits(Some(1000), Some(9000)), (Some(1000), 1000));
    }

    const VERSION_2: &str = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    /// The machine has 8192 MiB.
    fn memory_mb(groups: &str, mounts: &str, limits: &[(&str, &str)]) -> Option<u64> {
        let read = |path: &Path| {
            let text = match path.to_str()? {
                "/proc/meminfo" => "MemTotal:        8388608 kB\nMemFree:            1024 kB\n",
                "/proc/self/cgroup" => groups,
                "/proc/self/mountinfo" => mounts,
                _ => limits.iter().find(|(name, _)| Path::new("/sys/fs/cgroup").join(name) == path)?.1,
            };
            Some(text.to_owned())
        };
        memory_bytes(&read).map(|bytes| bytes >> 20)
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_applies() {
        let of = |limits: &[(&str, &str)]| memory_mb("0::/system.slice/db.service\n", VERSION_2, limits);
        let (own, parent) = ("system.slice/db.service/memory.max", "system.slice/memory.max");
        assert_eq!(of(&[(own, "536870912\n"), (parent, "1073741824\n")]), Some(512));
        assert_eq!(of(&[(own, "max\n"), (parent, "1073741824\n")]), Some(1024));
        assert_eq!(of(&[(own, "1073741824\n"), ("system.slice/memory.high", "268435456\n")]), Some(256));
        assert_eq!(of(&[(own, "99999999999999\n"), ("user.slice/memory.max", "1048576\n")]), Some(8192));
    }

    #[test]
    fn a_container_finds_its_group_at_the_mount_point() {
        assert_eq!(memory_mb("0::/\n", VERSION_2, &[("memory.max", "314572800\n")]), Some(300));
        let mount = r"40 36 0:36 /a\134x2db/c /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory";
        let of = |limits: &[(&str, &str)]| memory_mb("5:cpu,cpuacct:/x\n4:memory:/a\\x2db/c\n", mount, limits);
        assert_eq!(of(&[("memory/memory.limit_in_bytes", "314572800\n")]), Some(300));
        assert_eq!(of(&[("memory/memory.stat", "cache 1\nhierarchical_memory_limit 209715200\n")]), Some(200));
    }

    #[test]
    fn version_1_is_found_beside_version_2() {
        let mounts = "37 36 0:33 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
                      40 36 0:36 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
                      46 36 0:42 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let limits = [
            ("memory/a/b/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/a/memory.limit_in_bytes", "1073741824\n"),
        ];
        assert_eq!(memory_mb("4:memory:/a/b\n1:cpu:/\n0::/\n", mounts, &limits), Some(1024));
    }

    #[test]
    fn missing_files_set_no_limit() {
        assert_eq!(memory_mb("", "not a mount\n", &[]), Some(8192));
        assert_eq!(memory_bytes(&|_| None), None);
    }

    #[test]
    fn the_default_follows_the_memory_and_the_cores() {
        let total_mb = |memory_mb, cores| Machine { memory_mb, cores }.default_memory_total_mb();
        assert_eq!([total_mb(Some(128), 2), total_mb(Some(512), 2), total_mb(Some(4096), 64)], [64, 128, 1024]);
        assert_eq!([total_mb(Some(24_576), 1), total_mb(Some(24_576), 2), total_mb(None, 64)], [2048; 3]);
        assert_eq!([total_mb(Some(262_144), 16), total_mb(Some(262_144), 128)], [16_384, 65_536]);
    }
}
