package main

import (
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil/figure"
)

// tables maps the name in each <!-- figures: NAME --> comment of the page to the function that returns its table.
func (r *results) tables() map[string]func() table {
	return map[string]func() table{
		"study": r.summary, "verdict": r.verdict, "quorum": r.quorum, "recovery": r.recovery, "ha": r.ha,
		"availability": r.availability, "migration": r.migration, "baseline": r.baseline, "drain": r.drain,
		"storage": r.storage, "disk sizes": r.diskSizes, "replication": r.replication, "backups": r.backups,
		"containers": r.containers, "volumes": r.volumes, "api": r.api, "files": r.files, "store": r.store,
		"idle": r.idle, "size": r.size, "ksm": r.ksm, "first run": r.firstRun, "networks": r.networks,
		"vm disks": r.vmDisks, "full memory": r.fullMemory, "commands": r.commands, "full node": r.fullNode,
	}
}

func (r *results) summary() table {
	cells := []cell{{missing: true}}
	if s, from := r.study(fullStudy); s != nil {
		h, count := s.Environment.Host, fmt.Sprint(len(s.Experiments))
		for _, e := range s.WithStatus(result.Failed) {
			count += "; a trial of `" + e.Name + "` failed"
		}
		cells = []cell{
			{text: h.QEMU + " with " + strings.ToUpper(h.Accel), from: from},
			{text: count},
			{text: fmt.Sprintf("%.0f", s.Seconds/60)},
		}
	}
	return newTable("Study", "QEMU", "Experiments", "Minutes").with(row("Full run", cells...))
}

func (r *results) verdict() table {
	t := newTable("Storage", "Time with quorum", "Longest downtime (n)", "Slowest recovery (n)",
		"Acknowledged writes lost")
	for _, s := range [][2]string{
		{"Shared directory", "dir"},
		{"ZFS, replicated every 10 s", "zfs"},
		{"ZFS, synchronous", "zfs-sync"},
		{"NFS", "nfs"},
		{"Ceph", "ceph"},
	} {
		t = t.with(row(s[0], r.criteria(s[1])...))
	}
	return t
}

func (r *results) quorum() table {
	t := newTable("Fault for 15 s", "Minority is read-only after", "Guest outage").with(
		row("One link cut", cell{text: "No minority"}, r.median("quorum-link", result.OutageS)))
	for _, f := range [][2]string{
		{"One node isolated", "quorum-isolated"},
		{"One-way partition", "quorum-one-way"},
		{"Two of three nodes off", "quorum-majority"},
	} {
		t = t.with(row(f[0], r.median(f[1], result.ReadOnlyS), r.median(f[1], result.OutageS)))
	}
	return t
}

func (r *results) recovery() table {
	t := newTable("Fence method", "Power cut", "Cable pull", "Hung node")
	for _, m := range [][2]string{
		{"Lease", "lease"}, {"Redfish", "redfish"}, {"IPMI", "ipmi"}, {"Ceph blocklist", "ceph"},
	} {
		after := func(fault string) cell { return r.median("recovery-"+fault+"-"+m[1], result.RecoveryS) }
		t = t.with(row(m[0], after("power"), after("cable"), after("hang")))
	}
	return t
}

func (r *results) availability() table {
	return newTable("Five minutes with a migration and three node failures", "Emulated VM", "Container").with(
		row("Availability", r.median("recovery-availability", result.UptimePct),
			r.median("container-availability", result.UptimePct)))
}

func (r *results) ha() table {
	of := func(name, what string) []cell { return r.figureRow("`"+name+"`: "+what, "ha/"+name) }
	return list("Scenario",
		of("storage-hangs", "Storage hangs on one node"),
		of("storage-fails", "Storage fails on one node"),
		of("qemu-killed", "QEMU killed"),
		of("networks-gone", "All links back after 30 s, until guests resume"),
		of("networks-gone-long", "The same after 10 minutes"),
		of("suspicion", "Power cut, until detected"),
		of("lease", "Power cut, no BMC"),
		of("lease-cut-off", "Links down, no BMC"),
		of("lease-hung", "Agent and guard stopped, no BMC"),
		of("lease-leader", "Power cut of the manager and leader, no BMC"),
		of("power-off", "Power cut, BMC"),
		of("cut-off", "Links down, BMC"),
		of("hung", "Agent and guard stopped, BMC"),
		of("hung-agent", "Agent stopped, BMC"),
		of("power-off-leader", "Power cut of the manager and leader, BMC"),
		of("cut-off-leader", "Links of the manager and leader down, BMC"),
		of("container", "Power cut, BMC, until a container responds"),
		of("container-ceph", "The same on Ceph"),
		of("ceph-lease", "Power cut on Ceph, no BMC"),
		of("ceph", "Power cut, Ceph blocklist"),
		of("ceph-unreachable", "One node loses access to Ceph; time without writes"),
		of("suspicion-fast", "Power cut, until detected"),
		of("lease-fast", "Power cut, no BMC"),
		of("lease-cut-off-fast", "Links down, no BMC"),
		of("power-off-fast", "Power cut, BMC"))
}

func (r *results) migration() table {
	t := newTable("Guest load", "Downtime", "Total time", "Data sent")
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
		t = t.with(row(l[0], r.median(e, result.DowntimeMS), r.median(e, result.TotalMS), r.median(e, result.SentMiB)))
	}
	return t
}

func (r *results) baseline() table {
	of := func(label string, dir string, e string) []cell {
		return row(label, r.ratio(dir, e, result.DowntimeMS), r.ratio(dir, e, result.TotalMS))
	}
	return newTable("Ratio to bare QMP", "Downtime", "Total time").with(
		of("Idle", benchMigration, "migration-idle"),
		of("Network transfers", benchMigration, "migration-transfers"),
		of("Dirties 50 MiB/s", benchMigration, "migration-dirty-50"),
		of("Dirties up to 200 MiB/s", benchMigration, "migration-dirty-200"),
		of("Idle, unencrypted", fullStudy, "migration-baseline-unencrypted"))
}

func (r *results) fullMemory() table {
	return list("Measurement",
		r.figureRow("Random memory, unthrottled", "migration/random/unthrottled"),
		r.figureRow("Cached files, unthrottled", "migration/files/unthrottled"),
		r.figureRow("Random memory, 1 Gbit/s", "migration/random/gigabit"),
		r.figureRow("Cached files, 1 Gbit/s", "migration/files/gigabit"),
		r.figureRow("Use of the 1 Gbit/s link by random memory", "migration/link"),
		r.figureRow("Longest downtime in these migrations", "migration/downtime"))
}

func (r *results) drain() table {
	of := func(metric string) measurement { return r.metric(benchMigration, "migration-drain", metric) }
	total, gap := of(result.TotalMS), of(result.DowntimeMS)
	total.Figure = total.Against(of(result.SingleMS).Value).AtMost(1)
	gap.Figure = gap.Want("< 1 s", gap.Value < result.DowntimeLimitMS)
	return list("Measurement",
		listRow("Draining ten guests, three at a time, against one by one", total),
		listRow("Longest downtime in the drain", gap),
		r.figureRow("QEMU's pause with the ownership transaction, against without", "migration/pause"))
}

func (r *results) commands() table {
	t := newTable("Command", "Engine", "API", "CLI")
	for _, kind := range []string{"VM", "container"} {
		for _, command := range []string{
			"start", "stop", "snapshot", "clone", "launch", "restore of an archive", "restore from a repository",
		} {
			for _, guest := range []string{"small " + kind, "large " + kind} {
				if guest == "large container" && command == "launch" {
					continue
				}
				name := "command/" + guest + "/" + command
				cells := row(strings.ToUpper(guest[:1]) + guest[1:] + ": " + command)
				for _, way := range []string{"/API", "/CLI"} {
					m := r.figure(name + way)
					c := m.cell()
					if way == "/API" {
						cells = append(cells, cell{text: figure.Format(m.Baseline, m.Unit)})
					}
					c.text = figure.Format(m.Value, m.Unit) + " = " + figure.Format(m.Value/m.Baseline, "×")
					cells = append(cells, c)
				}
				t = t.with(cells)
			}
		}
	}
	return t
}

func (r *results) fullNode() table {
	return newTable("30 idle VMs, against bare QEMU", "Result").with(
		row("`sauh node drain`", r.figure("full node/drain").cell()),
		row("Recovery, from fencing until all run", r.figure("full node/recovery").cell()))
}

func (r *results) storage() table {
	// The experiment's name has %s in place of the storage.
	of := func(label, experiment, metric string) []cell {
		cells := row(label)
		for _, s := range []string{"zfs", "zfs-sync", "nfs", "ceph"} {
			cells = append(cells, r.median(fmt.Sprintf(experiment, s), metric))
		}
		return cells
	}
	once := func(label, metric string) []cell {
		on := func(s string) cell { return r.medianIn(benchStorage, "storage-"+s+"-io", metric) }
		return row(label, on("zfs"), cell{}, on("nfs"), on("ceph"))
	}
	const io = "storage-%s-io"
	return newTable("Measurement", "ZFS", "ZFS, synchronous", "NFS", "Ceph").with(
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

func (r *results) diskSizes() table {
	of := func(name string) cell { return r.figure("disk size/" + name).cell() }
	return newTable("1 TiB against 100 GiB", "qcow2", "Raw").with(
		row("Live move", of("qcow2/move"), of("raw/move")),
		row("Snapshot and its deletion", of("qcow2/snapshot and its deletion"), cell{}),
		row("Incremental backup", of("qcow2/incremental backup"), of("raw/incremental backup")),
		row("Live migration to the replica", of("qcow2/replicated migration"), of("raw/replicated migration")))
}

func (r *results) replication() table {
	return list("Measurement",
		row("ZFS: sync of 64 MiB", r.median("storage-zfs-io", result.SyncS), cell{}),
		row("ZFS, every 10 s: span of the writes that a failover loses",
			r.median("storage-zfs-recovery", result.LostS), cell{}),
		r.figureRow("Directory: sync of 1 MiB", "replica/sync"),
		r.figureRow("Directory, every 1 s: oldest replica at 5 MiB/s", "replica/age"),
		r.figureRow("Synchronous: flushed 4 KiB write", "sync/flushed write"),
		r.figureRow("Synchronous: sequential read", "sync/read"),
		r.figureRow("Synchronous: sequential write", "sync/write"),
		r.figureRow("The same against Ceph", "sync/write against Ceph"),
		r.figureRow("Synchronous: more memory on both nodes", "sync/memory"))
}

func (r *results) backups() table {
	return list("Operation",
		r.figureRow("Full archive, against `zstd -1` without a flush", "backup/archive"),
		r.figureRow("First backup to a repository, against restic", "backup/first"),
		r.figureRow("Incremental backup, against restic", "backup/incremental"),
		r.figureRow("20 GiB: memory for an archive", "backup/memory/archive"),
		r.figureRow("20 GiB: memory for a repository", "backup/memory/repository"),
		r.figureRow("20 GiB: share read to restore one small file", "backup/one file"))
}

// containers leaves out sequential reads and parallel I/O, which the table of volumes measures with fio.
func (r *results) containers() table {
	of := func(label, name string) []cell { return r.figureRow(label, "containers/"+name) }
	return list("Measurement",
		of("Request to first ping", "start/request to first ping"),
		of("Sequential write", "disk/sequential write"),
		of("4 KiB write and fsync", "disk/4 KiB write and fsync"),
		of("4 KiB random read", "disk/4 KiB random read"),
		of("Overhead per container", "memory/overhead per container"),
		of("Power cut to first ping, slowest", "recovery/power cut to first ping, slowest"))
}

func (r *results) volumes() table {
	var rows [][]cell
	for _, path := range [][2]string{{"Direct", "volume/"}, {"Storage daemon", "volume/storage daemon/"}} {
		for _, what := range []string{
			"4 KiB random reads per second, depth 32", "4 KiB random writes per second, depth 32",
			"sequential read in MiB/s, depth 1", "sequential read in MiB/s, depth 8", "pgbench transactions per second",
		} {
			rows = append(rows, r.figureRow(path[0]+": "+what, path[1]+what))
		}
	}
	return list("Measurement", append(rows,
		r.figureRow("Direct: random writes just after a snapshot or backup", "volume/writes after a snapshot"),
		r.figureRow("Helper processes afterwards, four volumes", "volume/memory"),
		r.figureRow("`sauh launch` of cached Debian until SSH answers, against a start", "launch/container"))...)
}

func (r *results) vmDisks() table {
	of := func(label, name string) []cell { return r.figureRow(label, "vm disk/"+name) }
	return list("Requests",
		of("Local qcow2 file, reads", "qcow2 file/reads"), of("Local qcow2 file, writes", "qcow2 file/writes"),
		of("Block device, reads", "block device/reads"), of("Block device, writes", "block device/writes"),
		of("Shared qcow2 file, reads", "shared qcow2 file/reads"),
		of("Shared qcow2 file, writes", "shared qcow2 file/writes"))
}

func (r *results) networks() table {
	return list("Measurement",
		r.figureRow("Cluster address after a power cut, lease", "address/lease"),
		r.figureRow("The same with a BMC", "address/BMC"),
		r.figureRow("Time for 64 MiB over a guest network", "BenchmarkThroughput"))
}

func (r *results) api() table {
	return list("Measurement",
		r.figureRow("20,000 guests: median latency", "api/median"),
		r.figureRow("The same just after a change", "api/median after a change"),
		r.figureRow("Peak memory", "api/peak memory"),
		r.figureRow("200 clients, 100 guests: 99th percentile", "clients/99th percentile"),
		r.figureRow("UI: keystroke in the filter", "web/list: keystroke"),
		r.figureRow("UI: sorting the list", "web/list: sort"),
		r.figureRow("UI: scrolling the list", "web/list: scroll jump"),
		r.figureRow("UI: scrolling the tree", "web/tree: scroll jump"))
}

func (r *results) files() table {
	return list("Measurement",
		r.figureRow("Write and close 1 KiB, median", "files/write and close 1 KiB, p50"),
		r.figureRow("The same, 99th percentile", "files/write and close 1 KiB, p99"),
		r.figureRow("Time per write with eight writers", "files/from one write to the next, 8 writers"),
		r.figureRow("Visible on another node, 99th percentile", "files/visible on another node after that, p99"),
		r.figureRow("Open, read and close, median", "files/read, p50"),
		r.figureRow("The same on a file system that does nothing",
			"files/a read of a file system that does nothing, p50"),
		r.figureRow("Longest time to refuse a write without quorum",
			"files/the longest write until there is no quorum"))
}

func (r *results) store() table {
	return list("Longest stall of writes",
		r.figureRow("A switch fails with its links down", "store/links down"),
		r.figureRow("A switch drops all traffic", "store/links up"),
		r.figureRow("Leadership is transferred", "store/leader changed"),
		r.figureRow("The leader is killed", "store/leader killed"))
}

func (r *results) idle() table {
	t := newTable("Idle agent", "CPU", "Memory", "Traffic")
	for _, n := range [][2]string{
		{"Voter of 8 nodes", "8/voter"},
		{"Non-voter of 8", "8/non-voter"},
		{"Voter of 32", "32/voter"},
		{"Non-voter of 32", "32/non-voter"},
	} {
		of := func(cost string) cell { return r.figure("size/" + n[1] + "/" + cost).cell() }
		t = t.with(row(n[0], of("CPU"), of("memory"), of("traffic")))
	}
	return t
}

func (r *results) size() table {
	ratio := func(label, name string) []cell {
		f := r.figure(name)
		f.Value, f.Min, f.Max = f.Value/f.Baseline, f.Min/f.Baseline, f.Max/f.Baseline
		f.Unit, f.Baseline = "×", 0
		return listRow(label, f)
	}
	return list("Measurement",
		r.figureRow("CPU of an idle agent and guard with 20 halted guests, three nodes", "idle/CPU"),
		r.figureRow("CPU of an idle agent with 1,000 HA resources and their verdict, against the same guests "+
			"without HA",
			"verdict/CPU"),
		r.figureRow("CPU of a non-voter, 32 nodes against 8", "size/growth of CPU"),
		r.figureRow("Creating the last 300 of 3,000 guests, against the first", "creation/elapsed time"),
		ratio("HA: evaluate all guests", "BenchmarkManagerStep/healthy"),
		ratio("HA: the same with a node in maintenance", "BenchmarkManagerStep/maintenance"),
		ratio("HA: the same with 1,000 rules and rebalancing", "BenchmarkManagerStep/rules"),
		ratio("HA: build the placement model", "BenchmarkAssessment"),
		ratio("HA: recover from the loss of 40 nodes", "BenchmarkRackDies"))
}

func (r *results) ksm() table {
	return newTable("Ten identical guests of 256 MiB", "Memory", "Share").with(
		row("Saved by KSM", r.median("ksm", result.SavedMiB), r.median("ksm", result.SavedPct)))
}

func (r *results) firstRun() table {
	return list("Command",
		r.figureRow("`sudo make up` with only `git` and `make`", "first run/make up"),
		r.figureRow("The first `sudo make test` after it", "first run/make test"))
}
