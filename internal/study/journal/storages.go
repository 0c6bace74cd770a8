package journal

import (
	"time"
)

// Comparison compares storages with the same guest and workload.
type Comparison struct {
	Begin    time.Time     `json:"begin"`
	Length   time.Duration `json:"length_ns"`
	Host     Host          `json:"host"`
	Storages []Storage     `json:"storages"`
	Failures []Failure     `json:"failures,omitempty"`
}

// Storage holds the measurements of one storage.
type Storage struct {
	Name    string `json:"name"`
	Type    string `json:"type"`              // in storage.cfg
	GoodFor string `json:"good_for"`          // recommended use, as text
	Missing string `json:"missing,omitempty"` // what could not be measured as on the other storages, and why
	// Load is the one-minute load average when the measurement began. One machine runs all nodes.
	Load float64 `json:"load"`
	// Figures are keyed by StorageMeasure.Key. A missing one was not measured.
	Figures map[string]float64 `json:"figures,omitempty"`
	// Notes explain missing figures, by the same keys.
	Notes map[string]string `json:"words,omitempty"`
}

// Cell returns the text for a measure: its figure, or why there is none.
func (s *Storage) Cell(key string) string {
	v, ok := s.Figures[key]
	switch {
	case ok:
		return formatNumber(v)
	case s.Notes[key] != "":
		return s.Notes[key]
	}
	return "not measured"
}

// StorageMeasure is a metric that is measured for each storage.
type StorageMeasure struct {
	Key, Name, Unit string
}

// StorageMeasures returns the measures in display order.
func StorageMeasures() []StorageMeasure {
	return []StorageMeasure{
		{"sync_write_ms", "4 KiB write + fsync, median", "ms"},
		{"sync_write_p99_ms", "4 KiB write + fsync, 99th percentile", "ms"},
		{"random_read_ms", "4 KiB random read, median", "ms"},
		{"write_mib_per_s", "sequential write", "MiB/s"},
		{"read_mib_per_s", "sequential read", "MiB/s"},
		{"snapshot_s", "snapshot of the running guest", "s"},
		{"clone_s", "full clone from the snapshot", "s"},
		{"copy_s", "replica sync to another node", "s"},
		{"move_gap_ms", "live migration, longest gap", "ms"},
		{"move_s", "live migration, total time", "s"},
		{"failover_s", "power cut of the guest's node → guest responds on another node", "s"},
		{"lost", "acknowledged writes lost if that node never returns", "writes"},
		{"network_mib", "traffic between nodes for the disk workload", "MiB"},
		{"cpu_s", "CPU time of the storage daemons for the disk workload", "s"},
		{"memory_mib", "memory of the storage daemons, all nodes", "MiB"},
	}
}
