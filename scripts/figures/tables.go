package main

import (
	"fmt"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil/figure"
)

// blocks returns, for the name in each marker of the page, the function that makes the lines after it.
func (r *results) blocks() map[string]func() []string {
	return map[string]func() []string{
		"study": r.summary, "verdict": r.verdict, "quorum": r.quorum, "recovery": r.recovery, "ha": r.ha,
		"availability": r.availability, "migration": r.migration, "baseline": r.baseline, "drain": r.drain,
		"storage": r.storage, "disk sizes": r.diskSizes, "replication": r.replication, "backups": r.backups,
		"containers": r.containers, "volumes": r.volumes, "api": r.api, "files": r.files, "store": r.store,
		"idle": r.idle, "size": r.size, "ksm": r.ksm, "first run": r.firstRun, "networks": r.networks,
	}
}

func (r *results) summary() []string {
	s := r.study(fullStudy())
	if s == nil {
		return []string{kept}
	}
	h := s.Environment.Host
	lines := []string{fmt.Sprintf("Guests ran under QEMU %s with %s. The %d experiments took %.0f minutes.",
		h.QEMU, strings.ToUpper(h.Accel), len(s.Experiments), s.Seconds/60)}
	for _, e := range s.WithStatus(result.Failed) {
		lines = append(lines, "A trial of `"+e.Name+"` failed.")
	}
	return lines
}

func (r *results) verdict() []string {
	rows := header("Storage", "Time with quorum", "Longest downtime (n)", "Slowest recovery (n)",
		"Acknowledged writes lost")
	for _, s := range [][2]string{
		{"Shared directory", "dir"},
		{"ZFS, replicated every 10 s", "zfs"},
		{"ZFS, synchronous", "zfs-sync"},
		{"NFS", "nfs"},
		{"Ceph", "ceph"},
	} {
		rows = append(rows, row(append([]string{s[0]}, r.criteria(s[1])...)...))
	}
	return rows
}

func (r *results) quorum() []string {
	rows := append(header("Fault for 15 s", "Minority is read-only after", "Guest outage"),
		row("One link cut", "No minority", r.median("quorum-link", result.OutageS)))
	for _, f := range [][2]string{
		{"One node isolated", "quorum-isolated"},
		{"One-way partition", "quorum-one-way"},
		{"Two of three nodes off", "quorum-majority"},
	} {
		rows = append(rows, row(f[0], r.median(f[1], result.ReadOnlyS), r.median(f[1], result.OutageS)))
	}
	return rows
}

func (r *results) recovery() []string {
	rows := header("Fence method", "Power cut", "Cable pull", "Hung node")
	for _, m := range [][2]string{
		{"Lease", "lease"}, {"Redfish", "redfish"}, {"IPMI", "ipmi"}, {"Ceph blocklist", "ceph"},
	} {
		after := func(fault string) string { return r.spread("recovery-"+fault+"-"+m[1], result.RecoveryS) }
		rows = append(rows, row(m[0], after("power"), after("cable"), after("hang")))
	}
	return rows
}

func (r *results) availability() []string {
	return append(header("Five minutes with a migration and three node failures", "Emulated VM", "Container"),
		row("Availability", r.median("recovery-availability", result.UptimePct),
			r.median("container-availability", result.UptimePct)))
}

func (r *results) ha() []string {
	if r.omits("ha") {
		return []string{kept}
	}
	rows := header("Scenario", "Measurement", "Median", "n", "Target")
	for _, f := range r.figures("ha", "ha/") {
		name := "`" + strings.TrimPrefix(f.Name, "ha/") + "`"
		rows = append(rows, row(name, f.What, marked(f), strconv.Itoa(f.Runs), f.Target))
	}
	return rows
}

func (r *results) migration() []string {
	rows := header("Guest load", "Downtime", "Total time", "Data sent")
	for _, l := range [][2]string{
		{"Idle", "idle"},
		{"Video streaming", "video"},
		{"File transfer", "file"},
		{"Dirties 10 MiB/s", "dirty-10"},
		{"Dirties 50 MiB/s", "dirty-50"},
		{"Dirties up to 200 MiB/s", "dirty-200"},
		{"Back and forth", "stress"},
	} {
		e := "migration-" + l[1]
		rows = append(rows,
			row(l[0], r.spread(e, result.DowntimeMS), r.median(e, result.TotalMS), r.median(e, result.SentMiB)))
	}
	return rows
}

func (r *results) baseline() []string {
	of := func(label string, from source, e string) string {
		return row(label, r.ratio(from, e, result.DowntimeMS), r.ratio(from, e, result.TotalMS))
	}
	return append(header("Ratio to bare QMP", "Downtime", "Total time"),
		of("Idle", preset("migration"), "migration-idle"),
		of("Network transfers", preset("migration"), "migration-transfers"),
		of("Dirties 50 MiB/s", preset("migration"), "migration-dirty-50"),
		of("Dirties up to 200 MiB/s", preset("migration"), "migration-dirty-200"),
		of("Idle, unencrypted", fullStudy(), "migration-baseline-unencrypted"))
}

func (r *results) drain() []string {
	of := func(metric string) figure.Figure {
		return r.medianFigure(preset("migration"), "migration-drain", metric)
	}
	gap := of(result.DowntimeMS)
	return list("Measurement",
		listed("Draining ten guests, three at a time, against one by one",
			of(result.TotalMS).Against(of(result.SingleMS).Value).AtMost(1)),
		listed("Longest downtime in the drain", gap.Want("< 1 s", gap.Value < result.DowntimeLimitMS)),
		r.in("unit")("QEMU's pause with the ownership transaction, against without", "migration/pause"))
}

func (r *results) storage() []string {
	// The experiment's name has %s in place of the storage.
	of := func(label, experiment, metric string) string {
		cells := []string{label}
		for _, s := range []string{"zfs", "zfs-sync", "nfs", "ceph"} {
			cells = append(cells, r.median(fmt.Sprintf(experiment, s), metric))
		}
		return row(cells...)
	}
	once := func(label, metric string) string {
		on := func(s string) string { return r.medianIn(preset("storage"), "storage-"+s+"-io", metric) }
		return row(label, on("zfs"), "", on("nfs"), on("ceph"))
	}
	const io = "storage-%s-io"
	return append(header("Measurement", "ZFS", "ZFS, synchronous", "NFS", "Ceph"),
		of("4 KiB write and fsync", io, result.SyncWriteMS),
		of("4 KiB random read", io, result.RandomReadMS),
		of("Sequential write", io, result.WriteMiBPS),
		of("Sequential read", io, result.ReadMiBPS),
		of("Daemon memory, all nodes", io, result.DaemonMiB),
		of("Migration downtime, VM", "storage-%s-migration", result.DowntimeMS),
		of("Migration downtime, container", "container-storage-%s-migration", result.RestartDowntimeMS),
		of("Power cut until ping returns, Redfish", "storage-%s-recovery", result.RecoveryS),
		once("Snapshot, one trial", result.SnapshotS),
		once("Clone of 128 MiB, one trial", result.CloneS))
}

func (r *results) diskSizes() []string {
	of := func(name string) string { return marked(r.figure("lab", "disk size/"+name)) }
	return append(header("1 TiB against 100 GiB", "qcow2", "Raw"),
		row("Live move", of("qcow2/move"), of("raw/move")),
		row("Snapshot and its deletion", of("qcow2/snapshot and its deletion"), ""),
		row("Incremental backup", of("qcow2/incremental backup"), of("raw/incremental backup")),
		row("Live migration to the replica", of("qcow2/replicated migration"), of("raw/replicated migration")))
}

func (r *results) replication() []string {
	lab := r.in("lab")
	return list("Measurement",
		row("ZFS: sync of 64 MiB", r.spread("storage-zfs-io", result.SyncS), ""),
		row("ZFS, every 10 s: writes lost by a failover", "Last "+r.spread("storage-zfs-recovery", result.LostS), ""),
		lab("Directory: sync of 1 MiB", "replica/sync"),
		lab("Directory, every 1 s: oldest replica at 5 MiB/s", "replica/age"),
		lab("Synchronous: flushed 4 KiB write", "sync/flushed write"),
		lab("Synchronous: sequential read", "sync/read"),
		lab("Synchronous: sequential write", "sync/write"),
		lab("The same against Ceph", "sync/write against Ceph"),
		lab("Synchronous: more memory on both nodes", "sync/memory"))
}

func (r *results) backups() []string {
	backup := r.in("backup")
	return list("Operation",
		backup("Full archive, against `zstd -1` without a flush", "backup/archive"),
		backup("First backup to a repository, against restic", "backup/first"),
		backup("Incremental backup, against restic", "backup/incremental"),
		backup("Restore of the archive", "backup/restore/archive"),
		backup("Restore from the repository", "backup/restore/repository"),
		backup("20 GiB: memory for an archive", "backup/memory/archive"),
		backup("20 GiB: memory for a repository", "backup/memory/repository"),
		backup("20 GiB: share read to restore one small file", "backup/one file"))
}

// containers leaves out sequential reads and parallel I/O, which the table of volumes measures with fio.
func (r *results) containers() []string {
	of := func(label, name string) string { return r.in("containers")(label, "containers/"+name) }
	return list("Measurement",
		of("Request to first ping", "start/request to first ping"),
		of("Sequential write", "disk/sequential write"),
		of("4 KiB write and fsync", "disk/4 KiB write and fsync"),
		of("4 KiB random read", "disk/4 KiB random read"),
		of("Overhead per container", "memory/overhead per container"),
		of("Power cut to first ping, slowest", "recovery/power cut to first ping, slowest"))
}

func (r *results) volumes() []string {
	unit := r.in("unit")
	of := func(what string) string { return unit(strings.ToUpper(what[:1])+what[1:], "volume/"+what) }
	return list("Measurement",
		of("4 KiB random reads per second, depth 32"), of("4 KiB random writes per second, depth 32"),
		of("sequential read in MiB/s, depth 1"), of("sequential read in MiB/s, depth 8"),
		unit("pgbench transactions per second", "volume/pgbench transactions per second"),
		unit("Helper processes afterwards, three volumes", "volume/memory"),
		r.in("lab")("`sauh launch` of cached Debian until SSH answers, against a start", "launch/container"))
}

func (r *results) networks() []string {
	lab := r.in("lab")
	return list("Measurement",
		lab("Cluster address after a power cut, lease", "address/lease"),
		lab("The same with a BMC", "address/BMC"),
		r.in("unit")("Time for 64 MiB over a guest network", "BenchmarkThroughput"))
}

func (r *results) api() []string {
	unit, lab, web := r.in("unit"), r.in("lab"), r.in("web")
	return list("Measurement",
		unit("20,000 guests: median latency", "api/median"),
		unit("The same just after a change", "api/median after a change"),
		unit("Peak memory", "api/peak memory"),
		lab("200 clients, 100 guests: 99th percentile", "clients/99th percentile"),
		web("UI: keystroke in the filter", "web/list: keystroke"),
		web("UI: sorting the list", "web/list: sort"),
		web("UI: scrolling the list", "web/list: scroll jump"),
		web("UI: scrolling the tree", "web/tree: scroll jump"))
}

func (r *results) files() []string {
	lab := r.in("lab")
	return list("Measurement",
		lab("Write and close 1 KiB, median", "files/write and close 1 KiB, p50"),
		lab("The same, 99th percentile", "files/write and close 1 KiB, p99"),
		lab("Time per write with eight writers", "files/from one write to the next, 8 writers"),
		lab("Visible on another node, 99th percentile", "files/visible on another node after that, p99"),
		lab("Open, read and close, median", "files/read, p50"),
		lab("The same on a file system that does nothing", "files/a read of a file system that does nothing, p50"),
		lab("Longest time to refuse a write without quorum", "files/the longest write until there is no quorum"))
}

func (r *results) store() []string {
	unit := r.in("unit")
	return list("Longest stall of writes",
		unit("A switch fails with its links down", "store/links down"),
		unit("A switch drops all traffic", "store/links up"),
		unit("Leadership is transferred", "store/leader changed"),
		unit("The leader is killed", "store/leader killed"))
}

func (r *results) idle() []string {
	rows := header("Idle agent", "CPU", "Memory", "Traffic")
	for _, n := range [][2]string{
		{"Voter of 8 nodes", "8/voter"},
		{"Non-voter of 8", "8/non-voter"},
		{"Voter of 32", "32/voter"},
		{"Non-voter of 32", "32/non-voter"},
	} {
		of := func(cost string) string { return marked(r.figure("lab", "size/"+n[1]+"/"+cost)) }
		rows = append(rows, row(n[0], of("CPU"), of("memory"), of("traffic")))
	}
	return rows
}

func (r *results) size() []string {
	lab := r.in("lab")
	ratio := func(label, name string) string {
		f := r.figure("unit", name)
		f.Value, f.Unit, f.Baseline = f.Value/f.Baseline, "×", 0
		return listed(label, f)
	}
	return list("Measurement",
		lab("CPU of an idle agent and guard with 20 halted guests, three nodes", "idle/CPU"),
		lab("CPU of an idle agent with 1,000 HA resources and their verdict, against the same guests without HA", "verdict/CPU"),
		lab("CPU of a non-voter, 32 nodes against 8", "size/growth of CPU"),
		lab("Creating the last 300 of 3,000 guests, against the first", "creation/elapsed time"),
		ratio("HA: evaluate all guests", "BenchmarkLook/healthy"),
		ratio("HA: the same with a node in maintenance", "BenchmarkLook/maintenance"),
		ratio("HA: the same with 1,000 rules and rebalancing", "BenchmarkLook/rules"),
		ratio("HA: build the placement model", "BenchmarkPicture"),
		ratio("HA: recover from the loss of 40 nodes", "BenchmarkRackDies"))
}

func (r *results) ksm() []string {
	return append(header("Ten identical guests of 256 MiB", "Memory", "Share"),
		row("Saved by KSM", r.median("ksm", result.SavedMiB), r.median("ksm", result.SavedPct)))
}

func (r *results) firstRun() []string {
	stock := r.in("stock")
	return list("Command",
		stock("`sudo make up` with only `git` and `make`", "first run/make up"),
		stock("The first `sudo make test` after it", "first run/make test"))
}
