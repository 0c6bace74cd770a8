package volumeserver

import (
	"encoding/json"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Failure says why the server holds requests of a volume, that is, retries them instead of failing them.
type Failure struct {
	Reason  string `json:"reason"`
	NoSpace bool   `json:"no_space,omitempty"`
	// Unexported means that the NBD export is missing, and not that the storage has failed.
	Unexported bool `json:"unexported,omitempty"`
	// Since is when the server began to hold requests.
	Since time.Time `json:"since"`
}

func failureOf(errno unix.Errno) Failure {
	if errno == unix.ENOSPC {
		return Failure{Reason: "No space left on device", NoSpace: true}
	}
	return Failure{Reason: "Input/output error"} // NBD does not pass on the storage's own error
}

// Failure returns nil unless the server holds requests of v. It waits neither for the server nor for the storage.
func (v Volume) Failure() *Failure {
	var f Failure
	if text, err := os.ReadFile(v.Status); err != nil || json.Unmarshal(text, &f) != nil {
		return nil
	}
	return &f
}

// heldRequests counts the held requests of a volume, and maintains its status file.
type heldRequests struct {
	path string

	mu    sync.Mutex
	count int
	since time.Time
	saved Failure
}

// hold records a failure of a request. previous is the last result of hold for that request, or nil.
func (h *heldRequests) hold(previous *Failure, f Failure) *Failure {
	h.mu.Lock()
	defer h.mu.Unlock()
	if previous == nil {
		if h.count++; h.count == 1 {
			h.since = time.Now()
		}
	}
	if f.Since = h.since; f != h.saved {
		text, err := json.Marshal(f)
		if err == nil && os.WriteFile(h.path+".new", text, 0o600) == nil && os.Rename(h.path+".new", h.path) == nil {
			h.saved = f // otherwise the next attempt of the request tries again
		}
	}
	return &f
}

// release ends the hold of a request, if previous is not nil.
func (h *heldRequests) release(previous *Failure) {
	if previous == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.count--; h.count == 0 {
		h.saved = Failure{}
		_ = os.Remove(h.path) // it may never have been written
	}
}
