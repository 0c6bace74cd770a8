// Package daemons manages a node's daemons in a Sauh-managed Ceph cluster: its monitor, manager and OSDs. It uses
// Ceph's standard paths below /etc/ceph and /var/lib/ceph, so Ceph's documentation applies.
//
// It creates, runs and removes the daemons. The administrator decides which node has which. The cluster's configuration
// and keys are in the store, and the caller passes them in.
//
// Invariants: a daemon runs only if its record, an empty file in /var/lib/ceph/sauh, exists. The record is written last
// and removed first, so a partially created daemon never runs. Directories and devices with foreign data are refused.
// Start reading with [Supervisor].
package daemons

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	osuser "os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	etc = "/etc/ceph"
	lib = "/var/lib/ceph"
	// user is the user and group of Ceph's daemons, created by its packages.
	user = "ceph"
	// MonKeyring names the file that only monitors need. WriteConfig does not write it to /etc/ceph.
	MonKeyring = "ceph.mon.keyring"
	// Conf names the configuration file among those passed to WriteConfig.
	Conf = "ceph.conf"
)

// Daemon is a Ceph daemon of this node.
type Daemon struct {
	Kind string // "mon", "mgr" or "osd"
	ID   string // the node's name, or an OSD's number
}

// Name returns Ceph's name for the daemon, such as "osd.0".
func (d Daemon) Name() string { return d.Kind + "." + d.ID }

func (d Daemon) dir(lib string) string { return filepath.Join(lib, d.Kind, "ceph-"+d.ID) }

// Supervisor creates, runs and removes this node's daemons. It is safe for concurrent use.
type Supervisor struct {
	node      string
	log       *slog.Logger
	service   service
	lib       string                                                       // the daemons' data directory
	recordDir string                                                       // has a file for each daemon that should run
	dev       string                                                       // /dev, except in tests
	sockets   string                                                       // /run/ceph, except in tests
	logFile   string                                                       // ceph.LogFile, except in tests
	ask       func(ctx context.Context, command ...string) ([]byte, error) // Ask, except in tests

	// changeMu is held while a daemon is created or removed, so its holder knows that any other partial daemon was left
	// by a crash.
	changeMu sync.Mutex

	mu        sync.Mutex
	lastStart map[Daemon]time.Time // the last start; guarded by mu
	lastHold  map[Daemon]Hold      // the last reason that was logged; guarded by mu
}

// New returns the supervisor for a node. It uses systemd if that is running, and otherwise child cgroups of cgroup.
func New(node, cgroup string, log *slog.Logger) *Supervisor {
	k := &Supervisor{
		node: node, log: log, service: cgroups{cgroup}, lib: lib, recordDir: filepath.Join(lib, "sauh"), ask: Ask,
		lastStart: map[Daemon]time.Time{},
	}
	k.logFile, k.dev, k.sockets, k.lastHold = ceph.LogFile, "/dev", "/run/ceph", map[Daemon]Hold{}
	if _, err := os.Stat("/run/systemd/system"); err == nil {
		k.service = systemd{"/run/systemd/system"}
	}
	return k
}

// Installed returns an error if one of Ceph's programs is missing on this node.
func Installed() error {
	for _, p := range []string{"ceph", "ceph-mon", "ceph-mgr", "ceph-osd", "monmaptool", "rbd"} {
		if _, err := os.Stat("/usr/bin/" + p); err != nil {
			return fmt.Errorf("%s is not installed on this node: run `sauh ceph install` on it", p)
		}
	}
	return nil
}

// NodeUsers is the placeholder in storage.cfg for each node's own Ceph user; see [NodeUser].
const NodeUsers = "sauh.nodes"

// NodeUser returns the Ceph user of a node, which may only open the images that its guests can need.
func NodeUser(node string) string { return "sauh.node." + node }

// KeyringOf returns the name of a user's keyring file.
func KeyringOf(user string) string { return "ceph.client." + user + ".keyring" }

// WriteConfig writes the cluster's files to /etc/ceph if they are missing or outdated. It refuses to overwrite the
// configuration of another Ceph cluster.
func WriteConfig(files map[string][]byte) error {
	existing, err := os.ReadFile(filepath.Join(etc, Conf))
	if err == nil && !ceph.IsShared(existing) {
		return fmt.Errorf(
			"this node has the configuration of another Ceph cluster in %s: move it and its keyrings elsewhere first",
			filepath.Join(etc, Conf),
		)
	}
	for name, content := range files {
		file, mode := filepath.Join(etc, name), os.FileMode(0o600)
		if name == MonKeyring {
			continue
		}
		if old, err := os.ReadFile(file); err == nil && bytes.Equal(old, content) {
			continue
		}
		if name == Conf {
			mode = 0o644 // every client reads it
		}
		if err := sys.WriteFile(file, content); err != nil {
			return err
		}
		if err := errors.Join(os.Chmod(etc, 0o755), os.Chmod(file, mode)); err != nil {
			return err
		}
	}
	return nil
}

// WriteKeyring writes the keyring of this node's own user to /etc/ceph.
func WriteKeyring(user string, keyring []byte) error {
	return sys.WriteFile(filepath.Join(etc, KeyringOf(user)), keyring)
}

// List returns the daemons that should run on this node, monitors first.
func (k *Supervisor) List() []Daemon { return k.list("") }

// listPartial returns the daemons that are partially created or removed.
func (k *Supervisor) listPartial() []Daemon {
	complete := k.List()
	return slices.DeleteFunc(k.list(partialPrefix), func(d Daemon) bool { return slices.Contains(complete, d) })
}

func (k *Supervisor) list(prefix string) []Daemon {
	entries, _ := os.ReadDir(k.recordDir) // a missing directory means no daemons
	var all []Daemon
	for _, kind := range []string{"mon", "mgr", "osd"} {
		for _, e := range entries {
			if id, ok := strings.CutPrefix(e.Name(), prefix+kind+"."); ok {
				all = append(all, Daemon{kind, id})
			}
		}
	}
	return all
}

// restartDelay is the minimum time between two starts of a daemon.
const restartDelay = 5 * time.Second

// Ensure starts the daemons that should be running but are not, except for those with a reason to stay down (a [Hold]).
func (k *Supervisor) Ensure(ctx context.Context) {
	for _, d := range k.List() {
		k.ensure(ctx, d)
	}
}

func (k *Supervisor) ensure(ctx context.Context, d Daemon) {
	k.mu.Lock()
	defer k.mu.Unlock()
	// it may have been removed since
	if !slices.Contains(k.List(), d) || k.hasStopMarker(d) || k.service.running(ctx, d) ||
		time.Since(k.lastStart[d]) < restartDelay {
		return
	}
	hold := k.service.hold(ctx, d)
	if hold == Crashed && k.lastHold[d] != Crashed {
		k.log.Error("Ceph daemon is no longer restarted", "daemon", d.Name(), "err", k.crashError(d))
	}
	if k.lastHold[d] = hold; hold != NotHeld {
		return
	}
	k.log.Info("starting Ceph daemon", "daemon", d.Name())
	if err := k.launch(ctx, d); err != nil {
		k.log.Error("cannot start Ceph daemon", "daemon", d.Name(), "err", err)
	}
}

// launch starts d, which is not running. The caller holds mu.
func (k *Supervisor) launch(ctx context.Context, d Daemon) error {
	k.lastStart[d] = time.Now()
	delete(k.lastHold, d)
	var err error
	switch d.Kind {
	case "osd":
		err = k.relink(d)
	case "mgr":
		err = k.preparePython(d)
	}
	if err != nil {
		return err
	}
	return k.service.start(ctx, d)
}

// crashError tells the administrator what to do about a daemon that stays down as [Crashed].
func (k *Supervisor) crashError(d Daemon) error {
	check := "`journalctl -u " + d.unit() + "`"
	if d.Kind == "osd" {
		check += " and the health of its disk"
	}
	return fmt.Errorf("%[1]s crashed repeatedly and is no longer restarted: check %[2]s, then run "+
		"`sauh ceph start %[1]s --node %[3]s`", d.Name(), check, k.node)
}

// beginCreate claims d's directory. If a record marks d as partially created, it first removes the leftovers of that
// attempt.
func (k *Supervisor) beginCreate(d Daemon) error {
	if slices.Contains(k.List(), d) {
		return fmt.Errorf("node %s already has %s", k.node, d.Name())
	}
	if err := makeDirs(k.lib, filepath.Join(k.lib, d.Kind), k.recordDir, "/run/ceph", "/var/log/ceph"); err != nil {
		return err
	}
	if err := k.removeStopMarker(d); err != nil { // left by an earlier daemon of this name
		return err
	}
	record := k.partialRecord(d)
	if _, err := os.Stat(record); err == nil {
		if err := os.RemoveAll(d.dir(k.lib)); err != nil {
			return err
		}
	}
	if left, err := os.ReadDir(d.dir(k.lib)); err == nil && len(left) > 0 {
		return fmt.Errorf("%s contains data of a daemon that Sauh does not manage: move it elsewhere", d.dir(k.lib))
	}
	if err := os.WriteFile(record, nil, 0o600); err != nil {
		return err
	}
	if err := makeDirs(d.dir(k.lib)); err != nil {
		return errors.Join(err, os.Remove(record)) // otherwise later content would count as a leftover
	}
	return nil
}

// partialPrefix starts the record name of a partially created or removed daemon.
const partialPrefix = "begun-"

func (k *Supervisor) partialRecord(d Daemon) string {
	return filepath.Join(k.recordDir, partialPrefix+d.Name())
}

// finishCreate records that d is complete, and starts it.
func (k *Supervisor) finishCreate(ctx context.Context, d Daemon) error {
	if err := sys.WriteFile(filepath.Join(k.recordDir, d.Name()), nil); err != nil {
		return err
	}
	if err := os.Remove(k.partialRecord(d)); err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.service.running(ctx, d) {
		return nil
	}
	return k.launch(ctx, d)
}

// remove stops d and removes its data.
func (k *Supervisor) remove(ctx context.Context, d Daemon) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.removeLocked(ctx, d)
}

// disable stops d permanently and keeps its data. The caller holds mu.
func (k *Supervisor) disable(ctx context.Context, d Daemon) error {
	if err := os.Rename(filepath.Join(k.recordDir, d.Name()), k.partialRecord(d)); err != nil &&
		!errors.Is(err, os.ErrNotExist) {
		return err
	}
	return k.service.stop(ctx, d)
}

// removeLocked is remove for a caller that holds mu.
func (k *Supervisor) removeLocked(ctx context.Context, d Daemon) error {
	if err := k.disable(ctx, d); err != nil {
		return err
	}
	return errors.Join(os.RemoveAll(d.dir(k.lib)), k.removeStopMarker(d), os.Remove(k.partialRecord(d)))
}

// makeDirs creates directories that are owned by Ceph's user.
func makeDirs(paths ...string) error {
	for _, p := range paths {
		if err := os.MkdirAll(p, 0o755); err != nil {
			return err
		}
		if err := chownToCeph(p); err != nil {
			return err
		}
	}
	return nil
}

// chownToCeph makes Ceph's user the owner of a file.
func chownToCeph(path string) error {
	u, err := osuser.Lookup(user)
	if err != nil {
		return fmt.Errorf("%w: run `sauh ceph install` on this node", err)
	}
	uid, _ := strconv.Atoi(u.Uid) // always numeric on Linux
	gid, _ := strconv.Atoi(u.Gid)
	return os.Chown(path, uid, gid)
}

// asCeph returns the options that make a program switch to Ceph's user.
func asCeph() []string { return []string{"--setuser", user, "--setgroup", user} }

// Ask runs a `ceph` command as the admin user.
func Ask(ctx context.Context, command ...string) ([]byte, error) {
	return ceph.Ask(ctx, ceph.DefaultConf, command...)
}

// askAttempts is how often askWithRetry sends a command. Each attempt waits five seconds for a monitor.
const askAttempts = 6

// askWithRetry runs an idempotent command, and retries it while no monitor responds: the monitors of a new cluster hold
// an election whenever one joins, and compete for the CPU with the daemons that are starting.
func (k *Supervisor) askWithRetry(ctx context.Context, command ...string) (answer []byte, err error) {
	for range askAttempts {
		if answer, err = k.ask(ctx, command...); !errors.Is(err, ceph.ErrUnresponsive) || ctx.Err() != nil {
			break
		}
	}
	return answer, err
}

// pollInterval is the pause between two queries. Each takes 0.25 s of CPU time, which the new daemons need.
const pollInterval = 400 * time.Millisecond

// await repeats a command until ok accepts its output, or ctx ends.
func (k *Supervisor) await(ctx context.Context, what string, ok func([]byte) bool, command ...string) error {
	for {
		asked := time.Now()
		answer, err := k.ask(ctx, command...)
		if err == nil && ok(answer) {
			return nil
		}
		// on a slow node, leave half of the time to the daemons
		if !wait.Sleep(ctx, max(pollInterval, time.Since(asked))) {
			return fmt.Errorf("%s: the daemon keeps retrying; if this persists, check /var/log/ceph on this node", what)
		}
	}
}
