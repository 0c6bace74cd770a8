package preset

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/study"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
)

// benchStorage is a storage that the benchmark compares.
type benchStorage struct {
	name string
	journal.Storage
	// fencing is the fence method of its power loss experiment, or "" if its guests cannot be recovered.
	fencing string
}

func comparedStorages() []benchStorage {
	return []benchStorage{
		{"local", journal.Storage{
			Name: "local", Type: "dir",
			GoodFor: "Guests that can be down for as long as their node is. They access the disk directly. " +
				"Migration to another node copies the whole disk.",
			Notes: map[string]string{
				"copy_s": "no replica", "failover_s": "only when the node returns", "lost": "everything",
			},
		}, ""},
		{"zfs", journal.Storage{
			Name: "ZFS", Type: "zfspool",
			GoodFor: "Instant local snapshots and scheduled replication to other nodes. After a node failure, guests " +
				"restart from the latest replica, and writes since the last sync are lost. This benchmark syncs " +
				"every 10 s.",
		}, result.FenceLease},
		{"nfs", journal.Storage{
			Name: "NFS", Type: "nfs",
			GoodFor: "Three nodes and a NAS, when Ceph would be excessive. Guests restart on another node after a " +
				"node failure, but all of them stall while the server is unavailable.",
			Notes: map[string]string{"copy_s": "on the server"},
		}, result.FenceLease},
		{"ceph", journal.Storage{
			Name: "Ceph", Type: "rbd",
			GoodFor: "Guests that must survive the failure of any node or disk without losing a write. Every write " +
				"crosses the network to all replicas, and the daemons use memory and CPU on every node.",
			Notes: map[string]string{"copy_s": "synchronous"},
		}, pveconf.FenceCeph},
	}
}

// StorageNames are the storages that BenchStorage can select.
func StorageNames() (names []string) {
	for _, c := range comparedStorages() {
		names = append(names, c.name)
	}
	return names
}

// BenchStorage gives a guest the same work on each storage that o.Only selects, and writes summary.json and the report.
// What went wrong is in the result's Failures; an error means that there is no result.
func BenchStorage(ctx context.Context, o study.Options) (r journal.Comparison, err error) {
	for _, name := range o.Only {
		if !slices.Contains(StorageNames(), name) {
			return r, model.Invalidf("only", "unknown storage %q: use %s", name, strings.Join(StorageNames(), ", "))
		}
	}
	all := slices.DeleteFunc(comparedStorages(), func(c benchStorage) bool {
		return len(o.Only) > 0 && !slices.Contains(o.Only, c.name)
	})
	loads := []float64{journal.LoadAverage()} // before each trial
	o.MemoryMiB = demoMemoryMiB
	o.Preset = &study.Preset{Name: "bench storage", AfterTrial: func(*journal.Run, []string) {
		loads = append(loads, journal.LoadAverage())
	}}
	for _, c := range all {
		o.Storages = append(o.Storages, c.name)
		add := func(name string, s result.Spec) {
			s.Name, s.Storage = "storage-"+c.name+"-"+name, c.name
			o.Preset.Experiments = append(o.Preset.Experiments, s)
		}
		add("migration", result.Spec{Kind: result.Migration, Load: result.Idle, Runs: 2})
		if c.fencing != "" {
			add("recovery", result.Spec{Kind: result.Recovery, Fault: result.PowerCut, Fencing: c.fencing, Runs: 1})
		}
		add("io", result.Spec{Kind: result.IO, Snapshots: true, Runs: 1})
	}
	out, err := run(ctx, o)
	if err != nil {
		return r, err
	}
	r = journal.Comparison{
		Begin: out.Journal.Begin, Length: out.Journal.Length, Host: out.Journal.Host, Failures: out.Journal.Failures,
	}
	for _, c := range all {
		on := out.Study.Select(func(e *result.Experiment) bool { return e.Storage == c.name })
		c.Load, c.Figures = loads[0], storageFigures(on)
		r.Storages = append(r.Storages, c.Storage)
		for _, e := range on {
			loads = loads[min(len(e.Trials), len(loads)-1):]
		}
	}
	data, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return r, err
	}
	return r, write(o.Out, "summary.json", data)
}

// storageFigures takes the largest value of each measure.
func storageFigures(experiments []*result.Experiment) map[string]float64 {
	renamed := map[string]string{
		"move_gap_ms": result.DowntimeMS, "move_s": result.TotalMS, "failover_s": result.RecoveryS,
	}
	figures := map[string]float64{}
	for _, m := range journal.StorageMeasures() {
		stats := result.Observed(cmp.Or(renamed[m.Key], m.Key), experiments...)
		switch {
		case stats.N == 0:
		case m.Key == "move_s":
			figures[m.Key] = stats.Max / 1000
		case m.Key == result.Lost:
			figures[m.Key] = stats.Max + result.Observed(result.Wrong, experiments...).Max
		default:
			figures[m.Key] = stats.Max
		}
	}
	return figures
}
