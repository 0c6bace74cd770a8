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

// endNote is what an end of this node has still to do, for an agent that starts while it is under way: an end that was forgotten half way
// would leave a node that serves again, or does not, without anybody having said so. It stands in a directory that a boot empties.
type endNote struct {
	Ends   ha.NodeEnd `json:"ends"`
	BootID string     `json:"boot_id"`
	// Machine: the agent brings the machine down afterwards, not whoever asked.
	Machine bool `json:"machine,omitempty"`
	// Again: an earlier agent began it.
	Again bool `json:"again,omitempty"`
}

// Resume has an end that an agent of this boot has begun and not ended go on, as a new task. Else it deletes what an earlier life said of one.
func (e *Shutdown) Resume() {
	n, err := readEndNote(e.StateFile)
	if err != nil {
		e.Log.Error("cannot determine whether a node shutdown was in progress, returning the node to service; repeat the shutdown if needed", "err", err)
	}
	if err == nil && n.BootID == e.BootID {
		n.Again = true
		_, err := e.begin(e.Ctx, n)
		if err == nil {
			e.Log.Warn("agent started during node shutdown, resuming the shutdown", "end", n.Ends, "machine", n.Machine)
			return
		}
		e.Log.Error("cannot resume node shutdown, returning the node to service; repeat the shutdown if needed", "end", n.Ends, "err", err)
	}
	e.mu.Lock()
	e.strike()
	e.mu.Unlock()
	e.wg.Go(e.forget)
}

// keep writes down what is still to be done; e.mu is held. Without the note the end is as good, unless the agent ends meanwhile.
func (e *Shutdown) keep(n endNote) {
	e.todo = n
	if err := nodeconfig.SaveJSON(e.StateFile, n); err != nil {
		e.Log.Error("cannot record node shutdown; it will not resume if the agent restarts", "err", err)
	}
}

// strike deletes the note, because nothing is to be done any more; e.mu is held.
func (e *Shutdown) strike() {
	e.todo = endNote{}
	if err := os.Remove(e.StateFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
		e.Log.Error("cannot clear the node shutdown record; restarting the agent before the next boot will shut down the node again", "err", err)
	}
}

// drained: this node is through with the end by that task. The machine's own end is still to come, if it is the agent's.
func (e *Shutdown) drained(upid string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.upid == upid && !e.todo.Machine {
		e.strike()
	}
}

// told: the machine was told to go down after the end by that task.
func (e *Shutdown) told(upid string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.upid == upid {
		e.strike()
	}
}

// readEndNote is the note that an earlier agent left, the zero one if there is none.
func readEndNote(file string) (endNote, error) {
	var n endNote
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
