package metrics

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/calendar"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// surveyInterval is long because a survey opens each backup repository and queries each disk.
	surveyInterval = 10 * time.Minute
	// listTimeout keeps an unresponsive backup storage from holding up the others.
	listTimeout = time.Minute
)

// Sources are what a survey asks.
type Sources struct {
	Backups         func(ctx context.Context, storage string) ([]backup.Info, error)
	BackupInventory func() (vzdump.Inventory, error)
	Disks           func(context.Context) ([]api.BlockDevice, error)
	DiskHealth      func(ctx context.Context, disk string) (api.DiskHealth, error)
	ZFSPools        func(context.Context) ([]api.ZFSPool, error)
	QueryCeph       func(ctx context.Context, command ...string) (json.RawMessage, error)
}

// survey holds what takes too long to measure during a scrape.
type survey struct {
	hardware []prometheus.Metric
	backups  map[string]newestBackups // by storage
	// intervals has, for each guest that a job backs up to a storage, the longest time between two runs.
	intervals map[model.VMID]time.Duration
}

// newestBackups has the time of each guest's newest backup on one storage.
type newestBackups struct {
	shared bool
	times  map[model.VMID]time.Time
}

// gauge returns a metric whose labels are pairs of name and value.
func gauge(name, help string, v float64, labels ...string) prometheus.Metric {
	all := prometheus.Labels{}
	for pair := range slices.Chunk(labels, 2) {
		all[pair[0]] = strings.ToValidUTF8(pair[1], "?")
	}
	return prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, all), prometheus.GaugeValue, v)
}

func bit(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

// runSurveys surveys only while the node is scraped, so that other nodes' disks and repositories stay idle.
func (m *Collector) runSurveys(ctx context.Context) {
	for {
		select {
		case <-m.scraped:
			m.takeSurvey(ctx)
			wait.Sleep(ctx, surveyInterval)
		case <-ctx.Done():
			return
		}
	}
}

func (m *Collector) takeSurvey(ctx context.Context) {
	from := m.Sources()
	next := survey{
		hardware: surveyHardware(ctx, from), backups: m.surveyBackups(ctx, from), intervals: m.intervals(from),
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.survey = next
}

// surveyHardware omits what cannot be queried: most nodes lack ZFS or Ceph, and virtual disks have no SMART data.
func surveyHardware(ctx context.Context, from Sources) (out []prometheus.Metric) {
	disks, _ := from.Disks(ctx)
	for _, d := range disks {
		health, _ := from.DiskHealth(ctx, d.Path)
		labels := []string{"disk", d.Path, "serial", d.Serial}
		if health.Health == "PASSED" || health.Health == "FAILED" {
			out = append(out, gauge("sauh_disk_healthy", "Whether the disk passes its SMART self-assessment.",
				bit(health.Health == "PASSED"), labels...))
		}
		if health.Wearout != nil {
			out = append(out, gauge("sauh_disk_endurance_left_ratio", "Part of the SSD's rated writes that is left.",
				float64(*health.Wearout)/100, labels...))
		}
	}
	pools, _ := from.ZFSPools(ctx)
	for _, p := range pools {
		out = append(out, gauge("sauh_zfs_pool_healthy", "Whether the ZFS pool's state is ONLINE.",
			bit(p.Health == "ONLINE"), "pool", p.Name))
	}
	var ceph struct{ Status string }
	if text, err := from.QueryCeph(ctx, "health"); err == nil && json.Unmarshal(text, &ceph) == nil {
		if level := slices.Index([]string{"HEALTH_OK", "HEALTH_WARN", "HEALTH_ERR"}, ceph.Status); level >= 0 {
			out = append(out, gauge("sauh_ceph_health", "Ceph's health: 0 for OK, 1 for a warning, 2 for an error.",
				float64(level)))
		}
	}
	return out
}

// surveyBackups keeps the previous times of a storage that cannot be listed, so that they age instead of vanishing.
func (m *Collector) surveyBackups(ctx context.Context, from Sources) map[string]newestBackups {
	m.mu.Lock()
	before := m.survey.backups
	m.mu.Unlock()
	set, err := m.Storages.Cached()
	if err != nil {
		return before
	}
	out := map[string]newestBackups{}
	for _, s := range set.All {
		if _, err := m.Storages.BackupStorage(s.ID); err != nil {
			continue
		}
		listCtx, cancel := context.WithTimeout(ctx, listTimeout)
		list, err := from.Backups(listCtx, s.ID)
		cancel()
		if err != nil {
			out[s.ID] = before[s.ID]
			continue
		}
		times := map[model.VMID]time.Time{}
		for _, b := range list {
			damaged := b.Verification != nil && b.Verification.State == backup.Failed
			if b.Type != backup.Cluster && b.Relation == backup.Present && !damaged && b.Time.After(times[b.VMID]) {
				times[b.VMID] = b.Time
			}
		}
		out[s.ID] = newestBackups{s.Shared, times}
	}
	return out
}

// intervals includes the jobs that cannot run, whose guests are the ones to alert on.
func (m *Collector) intervals(from Sources) map[model.VMID]time.Duration {
	jobs, _ := m.BackupJobs() // `sauh doctor` reports both errors
	inventory, _ := from.BackupInventory()
	out := map[model.VMID]time.Duration{}
	for _, j := range jobs {
		if options, _ := inventory.Options(j.Job); !j.Enabled || j.Event == nil || options.DumpDir != "" {
			continue
		}
		gap := longestGap(*j.Event, time.Now())
		guests, _ := inventory.Select(j.Job)
		for _, g := range guests {
			if gap > 0 && (out[g.ID] == 0 || gap < out[g.ID]) {
				out[g.ID] = gap
			}
		}
	}
	return out
}

// longestGap returns the longest time between two of a schedule's next runs, or 0 if it does not repeat.
func longestGap(e calendar.Event, now time.Time) (longest time.Duration) {
	const (
		minRuns = 12                 // covers months of all lengths
		minSpan = 8 * 24 * time.Hour // covers a weekend
		maxRuns = 12_000             // minSpan for a run each minute
	)
	at := e.Next(now)
	for run := 0; run < maxRuns && !at.IsZero() && (run < minRuns || at.Sub(now) < minSpan); run++ {
		next := e.Next(at)
		longest, at = max(longest, next.Sub(at)), next
	}
	return longest
}

// collectSurvey reports the latest survey, and asks for the next. A guest's node reports its backups on shared
// storages. Every node reports those on its local ones, which stay there when the guest migrates.
func (m *Collector) collectSurvey(out chan<- prometheus.Metric) {
	select {
	case m.scraped <- struct{}{}:
	default:
	}
	m.mu.Lock()
	s := m.survey
	m.mu.Unlock()
	for _, metric := range s.hardware {
		out <- metric
	}
	snap := m.Files.Cache.Snapshot()
	for storage, newest := range s.backups {
		for id, at := range newest.times {
			if _, own := state.GuestOn(snap, m.Files.Node, id); own || !newest.shared {
				out <- gauge("sauh_guest_backup_timestamp_seconds", "Time of the guest's newest backup on the storage.",
					float64(at.Unix()), "vmid", id.String(), "storage", storage)
			}
		}
	}
	for id, interval := range s.intervals {
		if _, own := state.GuestOn(snap, m.Files.Node, id); own {
			out <- gauge("sauh_guest_backup_interval_seconds",
				"Longest time between two runs of the guest's backup job.",
				interval.Seconds(), "vmid", id.String())
		}
	}
}
