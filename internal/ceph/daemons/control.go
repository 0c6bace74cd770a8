package daemons

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// stopMarker returns the path of the file that keeps a daemon stopped, also across restarts of the node and of its
// agent (Sauh's per-node daemon).
func (k *Supervisor) stopMarker(d Daemon) string {
	return filepath.Join(k.recordDir, "stopped-"+d.Name())
}

func (k *Supervisor) hasStopMarker(d Daemon) bool {
	_, err := os.Stat(k.stopMarker(d))
	return err == nil
}

func (k *Supervisor) removeStopMarker(d Daemon) error {
	if err := os.Remove(k.stopMarker(d)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// Select returns the daemons of this node that a service names, monitors first: one ("osd.2"), those of a kind ("osd"
// or "osd.target"), or all ("", "ceph" or "ceph.target"). It returns model.ErrNotFound if there is none.
func (k *Supervisor) Select(service string) ([]Daemon, error) {
	kind := strings.TrimSuffix(service, ".target")
	var found []Daemon
	var names []string
	for _, d := range k.List() {
		names = append(names, d.Name())
		if kind == "" || kind == "ceph" || kind == d.Kind || service == d.Name() {
			found = append(found, d)
		}
	}
	switch {
	case len(names) == 0:
		return nil, model.Errorf(model.ErrNotFound, "node %s has no Ceph daemons", k.node)
	case len(found) == 0:
		return nil, model.Errorf(model.ErrNotFound, "node %s has no Ceph daemon %s; it has %s", k.node, service,
			strings.Join(names, ", "))
	}
	return found, nil
}

// Stop stops the daemons that service selects, and keeps them stopped until [Supervisor.Start]. Without force it stops
// none of them unless Ceph confirms that the monitors keep their quorum and all data stays available.
func (k *Supervisor) Stop(ctx context.Context, service string, force bool, logf func(string, ...any)) error {
	k.changeMu.Lock()
	defer k.changeMu.Unlock()
	selected, err := k.Select(service)
	if err != nil {
		return err
	}
	if !force {
		if err := k.checkStop(ctx, selected); err != nil {
			return err
		}
	}
	for _, d := range slices.Backward(selected) { // OSDs report to a monitor that they are stopping
		if err := k.stop(ctx, d); err != nil {
			return fmt.Errorf("stop %s: %w", d.Name(), err)
		}
		logf("stopped %s", d.Name())
		if !force && !k.awaitDown(ctx, d) { // after a forced stop, Ceph may be unable to respond
			logf("WARN: Ceph has not noticed that %s is stopped; check `sauh ceph status` before you stop more",
				d.Name())
		}
	}
	return nil
}

// downTimeout is longer than Ceph takes to notice a stopped daemon, even with its default timings.
const downTimeout = 45 * time.Second

// awaitDown waits until Ceph has noticed that a daemon is stopped, and reports whether that happened in time. Until
// then, Ceph would wrongly confirm that the next daemon is safe to stop.
func (k *Supervisor) awaitDown(ctx context.Context, d Daemon) bool {
	ctx, cancel := context.WithTimeout(ctx, downTimeout)
	defer cancel()
	switch d.Kind {
	case "mon":
		left := func(answer []byte) bool { return !slices.Contains(quorum(answer), d.ID) }
		return k.await(ctx, d.Name(), left, "quorum_status") == nil
	case "osd":
		id, _ := strconv.Atoi(d.ID) // Ceph assigned it
		type group struct{ Acting []int }
		unused := func(answer []byte) bool {
			var dump struct {
				PGs []group `json:"pg_stats"`
			}
			return json.Unmarshal(answer, &dump) == nil &&
				!slices.ContainsFunc(dump.PGs, func(g group) bool { return slices.Contains(g.Acting, id) })
		}
		return k.await(ctx, d.Name(), unused, "pg", "dump", "pgs_brief") == nil // ls-by-osd refuses an OSD that is down
	}
	return true
}

func (k *Supervisor) checkStop(ctx context.Context, selected []Daemon) error {
	for _, kind := range []string{"mon", "osd"} { // guest I/O does not depend on managers
		var ids, names []string
		for _, d := range selected {
			if d.Kind == kind && k.service.running(ctx, d) {
				ids, names = append(ids, d.ID), append(names, d.Name())
			}
		}
		if len(ids) == 0 {
			continue
		}
		what := strings.Join(names, ", ")
		objection, err := ceph.CheckSafety(ctx, k.ask, "stop", kind, ids...)
		if err != nil {
			return fmt.Errorf("check whether %s can be stopped: %w; use --force to skip the check", what, err)
		}
		if objection != "" {
			return model.Errorf(model.ErrBusy, "stopping %s would block guest I/O (%s): start the other daemons and "+
				"wait until Ceph is healthy, or use --force", what, objection)
		}
	}
	return nil
}

func (k *Supervisor) stop(ctx context.Context, d Daemon) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if err := sys.WriteFile(k.stopMarker(d), nil); err != nil {
		return err
	}
	err := k.service.stop(ctx, d)
	if err != nil { // the daemon may still run, and then it must also come back after a crash
		err = errors.Join(err, k.removeStopMarker(d))
	}
	return err
}

// Start starts the daemons that service selects and waits until they are ready. Starting does not depend on a
// monitor, so it also brings back a cluster whose monitors were all stopped.
func (k *Supervisor) Start(ctx context.Context, service string, logf func(string, ...any)) error {
	selected, err := k.Select(service)
	if err != nil {
		return err
	}
	for _, d := range selected {
		if err := k.start(ctx, d); err != nil {
			return fmt.Errorf("start %s: %w", d.Name(), err)
		}
		logf("started %s", d.Name())
	}
	for _, d := range selected {
		if err := k.awaitReady(ctx, d); err != nil {
			return err
		}
	}
	return nil
}

func (k *Supervisor) start(ctx context.Context, d Daemon) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if err := k.checkExists(d); err != nil { // it may have been destroyed since it was selected
		return err
	}
	if err := k.removeStopMarker(d); err != nil || k.service.running(ctx, d) {
		return err
	}
	return k.launch(ctx, d)
}

// Restart restarts the daemons that service selects, each when the previous one is ready. A stopped daemon stays
// stopped unless service is its own name.
func (k *Supervisor) Restart(ctx context.Context, service string, logf func(string, ...any)) error {
	k.changeMu.Lock()
	defer k.changeMu.Unlock()
	selected, err := k.Select(service)
	if err != nil && service != "" { // a rolling restart of all nodes skips those without daemons
		return err
	}
	for _, d := range selected {
		if service != d.Name() && (k.hasStopMarker(d) || k.service.hold(ctx, d) == Stopped) {
			logf("%s stays stopped", d.Name())
			continue
		}
		if removed, err := k.isRemovedOSD(ctx, d); err != nil {
			return fmt.Errorf("restart %s: %w", d.Name(), err)
		} else if removed {
			err := model.Errorf(model.ErrNotFound, "this node's %s was removed from Ceph, and any OSD with that ID is "+
				"a different one; delete its data with `sauh ceph osd destroy %s --node %s`", d.Name(), d.ID, k.node)
			if service == d.Name() {
				return err
			}
			logf("WARN: %v", err)
			continue
		}
		if err := k.restart(ctx, d); err != nil {
			return fmt.Errorf("restart %s: %w", d.Name(), err)
		}
		if err := k.awaitReady(ctx, d); err != nil {
			return err
		}
		logf("restarted %s", d.Name())
	}
	return nil
}

// isRemovedOSD reports whether d is an OSD whose ID Ceph has released or given to another one.
func (k *Supervisor) isRemovedOSD(ctx context.Context, d Daemon) (bool, error) {
	if d.Kind != "osd" {
		return false, nil
	}
	known, err := k.isRegistered(ctx, d)
	return !known, err
}

func (k *Supervisor) restart(ctx context.Context, d Daemon) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if err := errors.Join(k.removeStopMarker(d), k.service.stop(ctx, d)); err != nil {
		return err
	}
	if d.Kind == "osd" { // Ceph may not have noticed, and would report the old process as up
		if _, err := k.ask(ctx, "osd", "down", d.ID); err != nil {
			return err
		}
	}
	return k.launch(ctx, d)
}

// State is what this node knows about one of its daemons without asking Ceph.
type State struct {
	Daemon
	Stopped     bool   // by [Supervisor.Stop] or `systemctl stop`
	Problem     string // why it is no longer restarted, with the remedy
	PID         int    // 0 if it is not running
	MemoryBytes int64  // resident
	Device      string // the device or file of an OSD
}

// States returns the state of each of this node's daemons, monitors first.
func (k *Supervisor) States(ctx context.Context) []State {
	var states []State
	for _, d := range k.List() {
		s := State{Daemon: d, Stopped: k.hasStopMarker(d), PID: k.service.pid(ctx, d)}
		if s.PID != 0 {
			s.MemoryBytes = residentBytes(s.PID)
		} else if !s.Stopped {
			hold := k.service.hold(ctx, d)
			s.Stopped = hold == Stopped
			if hold == Crashed {
				s.Problem = k.crashError(d).Error()
			}
		}
		if d.Kind == "osd" {
			s.Device, _ = filepath.EvalSymlinks(filepath.Join(d.dir(k.lib), "block")) // empty if the disk is missing
		}
		states = append(states, s)
	}
	return states
}

// residentBytes returns 0 if the process has exited.
func residentBytes(pid int) int64 {
	text, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/statm")
	var size, resident int64
	if _, err := fmt.Sscan(string(text), &size, &resident); err != nil {
		return 0
	}
	return resident * int64(os.Getpagesize())
}
