package ceph

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// Healthy is the health of a cluster without problems.
const Healthy = "HEALTH_OK"

// Status is the state of a cluster.
type Status struct {
	Health       string   // "HEALTH_OK", "HEALTH_WARN" or "HEALTH_ERR"
	Reasons      []string // the health messages, sorted
	FullWarnings []string // the reasons that report full or nearly full OSDs or pools
	Quorum       []string // the monitors in the quorum
	OSDs         int
	Up           int // running OSDs
	PGs          int
	Clean        int // PGs with all their replicas
	// Readable counts the PGs that are active and have no unfound objects.
	Readable int
	Manager  bool
}

// Ready reports whether the cluster is healthy and all data is fully replicated. It requires a manager, without which
// Ceph reports HEALTH_OK and no PGs.
func (s Status) Ready() bool {
	return s.Health == Healthy && s.Manager && s.OSDs > 0 && s.Up == s.OSDs && s.Clean == s.PGs
}

func (s Status) String() string {
	return fmt.Sprintf("%s, monitors %s, %d of %d OSDs up, %d of %d PGs clean: %s",
		s.Health, strings.Join(s.Quorum, ","), s.Up, s.OSDs, s.Clean, s.PGs, strings.Join(s.Reasons, "; "))
}

// ParseStatus parses the output of `ceph status --format json`.
func ParseStatus(output []byte) (Status, error) {
	var raw struct {
		Health struct {
			Status string
			Checks map[string]struct{ Summary struct{ Message string } }
		}
		Quorum []string `json:"quorum_names"`
		OSDs   struct {
			All int `json:"num_osds"`
			Up  int `json:"num_up_osds"`
		} `json:"osdmap"`
		PGs struct {
			All    int `json:"num_pgs"`
			States []struct {
				Name  string `json:"state_name"`
				Count int
			} `json:"pgs_by_state"`
		} `json:"pgmap"`
		Manager struct{ Available bool } `json:"mgrmap"`
	}
	if err := json.Unmarshal(output, &raw); err != nil {
		return Status{}, fmt.Errorf("parse Ceph status: %w", err)
	}
	s := Status{
		Health: raw.Health.Status, Quorum: raw.Quorum, OSDs: raw.OSDs.All, Up: raw.OSDs.Up, PGs: raw.PGs.All,
		Manager: raw.Manager.Available,
	}
	for _, p := range raw.PGs.States {
		if strings.HasPrefix(p.Name, "active+clean") { // "active+clean+scrubbing" as well
			s.Clean += p.Count
		}
		if strings.HasPrefix(p.Name, "active") && !strings.Contains(p.Name, "unfound") {
			s.Readable += p.Count
		}
	}
	for name, c := range raw.Health.Checks {
		s.Reasons = append(s.Reasons, c.Summary.Message)
		// OSD_NEARFULL, OSD_BACKFILLFULL, OSD_FULL, POOL_NEARFULL, POOL_NEAR_FULL (by its quota), POOL_FULL
		if strings.HasSuffix(name, "FULL") {
			s.FullWarnings = append(s.FullWarnings, c.Summary.Message)
		}
	}
	slices.Sort(s.Reasons)
	slices.Sort(s.FullWarnings)
	return s, nil
}
