package journal

import (
	"time"
)

// Comparison compares storages by the same guest and the same work.
type Comparison struct {
	Begin    time.Time     `json:"begin"`
	Length   time.Duration `json:"length_ns"`
	Host     Host          `json:"host"`
	Storages []Storage     `json:"storages"`
	Failures []Failure     `json:"failures,omitempty"`
}

// Storage is one of them, and what was measured of it.
type Storage struct {
	Name    string `json:"name"`
	Type    string `json:"type"`              // in storage.cfg
	GoodFor string `json:"good_for"`          // in words
	Missing string `json:"missing,omitempty"` // what was not measured as on the others, and why
	// Load is the machine's one-minute load average when its measurement began: the same machine ran all of it.
	Load float64 `json:"load"`
	// Figures by the key of their measure. One that is missing was not measured.
	Figures map[string]float64 `json:"figures,omitempty"`
	// Words stand where there is no figure and yet something to say, by the same keys.
	Words map[string]string `json:"words,omitempty"`
}

// Cell is the text for a measure: its figure, or why there is none.
func (s *Storage) Cell(key string) string {
	v, ok := s.Figures[key]
	switch {
	case ok:
		return figure(v)
	case s.Words[key] != "":
		return s.Words[key]
	}
	return "not measured"
}

// StorageMeasure is one thing that is measured of each storage.
type StorageMeasure struct {
	Key, Name, Unit string
}

// StorageMeasures in the order in which they are shown.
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
