package guard

import (
	"encoding/json"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

// The protocol of the guard (the node's self-fencing daemon): over a unix socket, each line is one JSON request and
// gets one line with a JSON response, in order. protect registers a group (one guest's cgroup) with the guard, and
// unprotect releases it.

// maxLine is the maximum size of a request in bytes. A group with a dozen fence markers (paths of SBD-like poison pill
// files) needs about 1,000.
const maxLine = 64 << 10

type request struct {
	Op string `json:"op"` // renew, protect, unprotect, fence, status
	// Epoch is for renew and fence. It is a counter that rises each time the node is fenced.
	Epoch uint64 `json:"epoch,omitempty"`
	// DeadlineNS is for renew: nanoseconds on CLOCK_BOOTTIME.
	DeadlineNS int64 `json:"deadline_ns,omitempty"`
	// Profile is for renew and status: the cluster's HA profile. The guard refuses if it cannot follow it.
	Profile string `json:"profile,omitempty"`
	// Group is for protect.
	Group *lease.Group `json:"group,omitempty"`
	// Name is for unprotect.
	Name string `json:"name,omitempty"`
	// NotAfterNS is when the caller gives up, on CLOCK_BOOTTIME, or 0 for never. A request that is read later is
	// rejected: connections are unordered, and a late unprotect must not undo a newer protect.
	NotAfterNS int64 `json:"not_after_ns,omitempty"`
}

type response struct {
	OK     bool    `json:"ok"`
	Error  string  `json:"error,omitempty"`
	Kind   string  `json:"kind,omitempty"`
	Status *Status `json:"status,omitempty"`
}

// Status is the state that a guard reports.
type Status struct {
	PID int `json:"pid"`
	// Epoch is the newest epoch that the guard knows.
	Epoch uint64 `json:"epoch"`
	// Profile is the HA profile that the guard follows; empty until an agent has named one.
	Profile string `json:"profile,omitempty"`
	// Leased is false before the first renewal and after fencing. LeftMS is then 0.
	Leased bool `json:"leased"`
	// LeftMS is the time until the deadline in milliseconds, negative once it has passed.
	LeftMS int64               `json:"left_ms"`
	Groups []lease.GroupStatus `json:"groups"`
	// Watchdog is the path of the device, or "none".
	Watchdog string `json:"watchdog"`
	Identity string `json:"identity,omitempty"`
	// TimeoutS is the longest time from a feeding to the reset in seconds, 0 until the watchdog is armed.
	TimeoutS float64 `json:"timeout_s"`
	// SpreadMS is how much earlier than usual guests are frozen, in milliseconds, because this watchdog can fire early.
	SpreadMS int64 `json:"spread_ms,omitempty"`
	// Grade is the kind of watchdog that covers a hung guard: GradeHardware, GradeSoftware or GradeNone.
	Grade string `json:"grade"`
	// WatchdogReset is set if the device reports that it caused the last reboot. Not every device records this.
	WatchdogReset bool `json:"watchdog_reset,omitempty"`
	// Weaknesses describes the safeguards that the guard lacks.
	Weaknesses []string `json:"weak,omitempty"`
	// BlocksNetwork is set if the guard can block a group's connections instead of resetting the node. Otherwise
	// CannotBlock has the reason.
	BlocksNetwork bool   `json:"blocks_network,omitempty"`
	CannotBlock   string `json:"cannot_block,omitempty"`
	// Stopping is set if the guard will exit once its last group is gone.
	Stopping bool `json:"stopping,omitempty"`
	// Resetting is the reason why the machine is being reset.
	Resetting string `json:"resetting,omitempty"`
}

// Grades of a watchdog.
const (
	GradeHardware = "hardware" // a separate device
	GradeSoftware = "software" // a kernel timer: covers a hung guard, but not a hung kernel
	GradeNone     = "none"     // nothing stops the guests if the guard hangs
)

func errorResponse(err error) response { return response{Error: err.Error(), Kind: model.KindOf(err)} }

func (r response) err() error {
	if r.OK {
		return nil
	}
	return model.FromKind(r.Kind, r.Error)
}

// parseRequest reads one line.
func parseRequest(line []byte) (request, error) {
	var req request
	if err := json.Unmarshal(line, &req); err != nil {
		return request{}, model.Invalidf("request", "not a valid guard protocol JSON object: %v", err)
	}
	switch req.Op {
	case "renew", "fence", "status":
	case "protect":
		if req.Group == nil {
			return request{}, model.Invalidf("group", "protect requires a group")
		}
	case "unprotect":
		if req.Name == "" {
			return request{}, model.Invalidf("name", "unprotect requires a group name")
		}
	default:
		return request{}, model.Invalidf("op", "unknown operation %q: use renew, protect, unprotect, fence or status",
			req.Op)
	}
	return req, nil
}

func (r request) deadline() time.Duration { return time.Duration(r.DeadlineNS) }
