package result

import (
	"math"
	"slices"
	"time"
)

// The names of a trial's values. The suffix is the unit, and a name without one is a count. The manual defines them.
const (
	DowntimeMS      = "downtime_ms"
	TotalMS         = "total_ms"
	OverheadMS      = "overhead_ms"
	FirstCopyMS     = "first_copy_ms"
	IterativeMS     = "iterative_copy_ms"
	StopCopyMS      = "stop_and_copy_ms"
	Rounds          = "rounds"
	SentMiB         = "sent_mib"
	DirtyMiBPS      = "dirty_mib_per_s"
	PingBeforeMS    = "ping_before_ms"
	PingDuringMS    = "ping_during_ms"
	PingMaxMS       = "ping_max_ms"
	PingLossPct     = "ping_loss_pct"
	SourceCPUPct    = "source_cpu_pct"
	TargetCPUPct    = "target_cpu_pct"
	SourceMiB       = "source_memory_mib"
	TargetMiB       = "target_memory_mib"
	QMPDowntimeMS   = "qmp_downtime_ms"
	QMPTotalMS      = "qmp_total_ms"
	TunedDowntimeMS = "tuned_downtime_ms"
	TunedTotalMS    = "tuned_total_ms"
	Frames          = "video_frames"
	LostFrames      = "video_lost_frames"
	Stalls          = "video_stalls"
	VideoPauseMS    = "video_pause_ms"
	FileMiBPS       = "file_mib_per_s"
	FilePauseMS     = "file_pause_ms"
	AgentsMiB       = "agents_memory_mib"
	SingleMS        = "one_by_one_ms"

	RecoveryS  = "recovery_s"
	DetectionS = "detection_s"
	FencingS   = "fencing_s"
	StartS     = "start_s"
	BootS      = "boot_s"
	RejoinS    = "rejoin_s"
	OutageS    = "outage_s"
	UptimePct  = "availability_pct"

	MajorityPct    = "majority_quorate_pct"
	ReadOnlyS      = "read_only_after_s"
	MinorityWrites = "minority_writes"
	Writers        = "writers"

	Acknowledged = "acknowledged"
	Lost         = "lost"
	Wrong        = "wrong"
	LostS        = "lost_s"

	IntegrityAcknowledged = "integrity_acknowledged"
	IntegrityLost         = "integrity_lost"
	IntegrityCorrupt      = "integrity_corrupt"
	IntegrityDiskGiB      = "integrity_disk_gib"

	SyncWriteMS    = "sync_write_ms"
	SyncWriteP99MS = "sync_write_p99_ms"
	RandomReadMS   = "random_read_ms"
	ReadsPerS      = "reads_per_s"
	WritesPerS     = "writes_per_s"
	WriteMiBPS     = "write_mib_per_s"
	ReadMiBPS      = "read_mib_per_s"
	SnapshotS      = "snapshot_s"
	CloneS         = "clone_s"
	SyncS          = "copy_s"
	NetworkMiB     = "network_mib"
	DaemonCPUS     = "cpu_s"
	DaemonMiB      = "memory_mib"
	NodesCPUS      = "nodes_cpu_s"

	GuestsMiB = "guests_memory_mib"
	SavedMiB  = "saved_mib"
	SavedPct  = "saved_pct"

	RestartDowntimeMS = "restart_downtime_ms"
	StartMS           = "start_ms"
	OverheadMiB       = "overhead_mib"
	HelpersMiB        = "helpers_mib"
	ServicesMiB       = "services_mib"
	KernelMiB         = "kernel_mib"
)

// Bare returns the name of a container's metric as measured under bare LXC, without Sauh.
func Bare(metric string) string { return "bare_" + metric }

// The names of a trial's series. Times count from the start of the migration, the fault or the schedule. The
// CPU and memory series have the names of their values.
const (
	PingSeries = "ping_ms" // -1 for a lost echo
	// The following have a point for each change, and one at the end.
	GuestSeries   = "guest_responds" // 1 or 0
	WritersSeries = "writers"
	QuorumSeries  = "quorum:" // followed by a node's name: 1, 0, or -1 if it does not respond
)

// Set records a value, rounded to thousandths. A value that is not finite counts as not measured.
func (t *Trial) Set(name string, value float64) {
	if math.IsNaN(value) || math.IsInf(value, 0) {
		return
	}
	if t.Values == nil {
		t.Values = map[string]float64{}
	}
	t.Values[name] = Round(value)
}

// SetIfExceeded records the lower bound of a time that a failed trial could not measure, if that already misses the
// limit.
func (t *Trial) SetIfExceeded(name string, atLeast, limit float64) {
	if atLeast >= limit {
		t.Set(name, max(atLeast, t.Values[name]))
	}
}

// SetMS records a duration in milliseconds.
func (t *Trial) SetMS(name string, d time.Duration) { t.Set(name, d.Seconds()*1000) }

// SetSeries records a series, unless it is empty.
func (t *Trial) SetSeries(name string, points []Point) {
	if len(points) == 0 {
		return
	}
	if t.Series == nil {
		t.Series = map[string][]Point{}
	}
	t.Series[name] = points
}

// Round rounds to thousandths.
func Round(v float64) float64 { return math.Round(v*1000) / 1000 }

// Stats describe the values of one metric. All are 0 if N is.
type Stats struct {
	N      int     `json:"n"`
	Median float64 `json:"median"`
	Min    float64 `json:"min"`
	Max    float64 `json:"max"`
	Q1     float64 `json:"q1"`
	Q3     float64 `json:"q3"`
	Sum    float64 `json:"-"`
}

// Describe computes the statistics. Quantiles interpolate linearly between values.
func Describe(values []float64) Stats {
	if len(values) == 0 {
		return Stats{}
	}
	sorted := slices.Sorted(slices.Values(values))
	quantile := func(q float64) float64 {
		i, part := math.Modf(q * float64(len(sorted)-1))
		low, high := sorted[int(i)], sorted[min(int(i)+1, len(sorted)-1)]
		return Round(low + part*(high-low))
	}
	s := Stats{
		N: len(sorted), Median: quantile(0.5), Min: quantile(0), Max: quantile(1), Q1: quantile(0.25),
		Q3: quantile(0.75),
	}
	for _, v := range values {
		s.Sum += v
	}
	return s
}

// Values returns a metric of the successful trials, in order. A nil experiment has none.
func (e *Experiment) Values(name string) []float64 {
	if e == nil {
		return nil
	}
	var all []float64
	for _, t := range e.Trials {
		if v, ok := t.Values[name]; ok && t.Error == "" {
			all = append(all, v)
		}
	}
	return all
}

// Stats describes a metric of the successful trials.
func (e *Experiment) Stats(name string) Stats { return Describe(e.Values(name)) }

// Observed describes a metric over all trials of the experiments, also the failed ones.
func Observed(name string, experiments ...*Experiment) Stats {
	var all []float64
	for _, e := range experiments {
		for _, t := range e.Trials {
			if v, ok := t.Values[name]; ok {
				all = append(all, v)
			}
		}
	}
	return Describe(all)
}

// Pooled describes a metric over the successful trials of the experiments.
func Pooled(name string, experiments ...*Experiment) Stats {
	var all []float64
	for _, e := range experiments {
		all = append(all, e.Values(name)...)
	}
	return Describe(all)
}

// Typical returns the successful trial that is closest to the median of a metric, or nil.
func (e *Experiment) Typical(name string) (best *Trial) {
	median := e.Stats(name).Median
	for i := range e.Trials {
		t := &e.Trials[i]
		v, ok := t.Values[name]
		if ok && t.Error == "" && (best == nil || math.Abs(v-median) < math.Abs(best.Values[name]-median)) {
			best = t
		}
	}
	return best
}

// RestartDowntime describes the downtime of the containers' migrations, except those under the integrity workload (see
// [IntegrityWorkload]).
func (s *Study) RestartDowntime() Stats {
	return Observed(RestartDowntimeMS, s.Select(func(e *Experiment) bool { return e.Load != ParallelWrites })...)
}
