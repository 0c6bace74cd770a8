package maintenance

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/core/ha"
)

// shutdownRecord describes a shutdown in progress, so that a restarted agent can resume it. Otherwise the node would
// silently stay half shut down, or return to service. The file is in a directory that a reboot clears.
type shutdownRecord struct {
	Kind   ha.ShutdownKind `json:"ends"`
	BootID string          `json:"boot_id"`
	// Machine is set if the agent, not the caller, powers off or reboots the machine afterwards.
	Machine bool `json:"machine,omitempty"`
	// Resumed means that the shutdown began before the agent was restarted.
	Resumed bool `json:"again,omitempty"`
}

// Resume continues, as a new task, a shutdown that was interrupted by a restart of the agent in the same boot. If there
// is none, it deletes any old shutdown records.
func (e *Shutdown) Resume() {
	n, err := readShutdownRecord(e.StateFile)
	if err != nil {
		e.Log.Error("cannot determine whether a node shutdown was in progress, returning the node to service; "+
			"repeat the shutdown if needed", "err", err)
	}
	if err == nil && n.BootID == e.BootID {
		n.Resumed = true
		_, err := e.begin(e.Ctx, n)
		if err == nil {
			e.Log.Warn("agent started during node shutdown, resuming the shutdown", "end", n.Kind, "machine", n.Machine)
			return
		}
		e.Log.Error("cannot resume node shutdown, returning the node to service; repeat the shutdown if needed", "end",
			n.Kind, "err", err)
	}
	e.mu.Lock()
	e.clearRecord()
	e.mu.Unlock()
	e.wg.Go(e.retractAnnouncement)
}

// saveRecord saves the shutdown record; e.mu must be held. A failure matters only if the agent restarts.
func (e *Shutdown) saveRecord(n shutdownRecord) {
	e.record = n
	if err := nodeconfig.SaveJSON(e.StateFile, n); err != nil {
		e.Log.Error("cannot record node shutdown; it will not resume if the agent restarts", "err", err)
	}
}

// clearRecord deletes the shutdown record; e.mu must be held.
func (e *Shutdown) clearRecord() {
	e.record = shutdownRecord{}
	if err := os.Remove(e.StateFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
		e.Log.Error("cannot clear the node shutdown record; restarting the agent before the next boot will shut down "+
			"the node again", "err", err)
	}
}

// onDrained clears the record after the task upid has finished, unless the agent must still bring the machine down.
func (e *Shutdown) onDrained(upid string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.upid == upid && !e.record.Machine {
		e.clearRecord()
	}
}

// powerRequested clears the record after the power-off or reboot that follows the task upid was requested.
func (e *Shutdown) powerRequested(upid string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.upid == upid {
		e.clearRecord()
	}
}

// readShutdownRecord returns the record from before the agent's restart, or the zero value.
func readShutdownRecord(file string) (shutdownRecord, error) {
	var n shutdownRecord
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return n, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &n)
	}
	if err != nil {
		return n, fmt.Errorf("read %s: %w", file, err)
	}
	return n, nil
}
