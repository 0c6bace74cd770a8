// Package daemons is a node's part in a Ceph cluster that Sauh keeps: its monitor, manager and OSDs, in Ceph's own places below /etc/ceph and
// /var/lib/ceph, so that every manual of Ceph holds here.
//
// It makes, runs and removes them. Which node has which is what people ask for; the cluster's configuration and keys are the replicated store's,
// and whoever uses this package hands them over.
//
// Invariants: a daemon is run if its record is there, which is written last and removed first, so what a crash left of a creation never runs; a
// directory and a device with somebody else's data are refused. Start reading with [Keeper].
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
)

const (
	etc = "/etc/ceph"
	lib = "/var/lib/ceph"
	// user and group of Ceph's daemons, made by its packages.
	user = "ceph"
	// MonKeyring is the file among those of Place that only monitors need; it is not written to /etc/ceph.
	MonKeyring = "ceph.mon.keyring"
	// Conf is the file among those of Place that describes the cluster.
	Conf = "ceph.conf"
)

// Daemon is one of this node.
type Daemon struct {
	Kind string // "mon", "mgr" or "osd"
	ID   string // the node's name, or an OSD's number
}

// Name is Ceph's, "osd.0".
func (d Daemon) Name() string { return d.Kind + "." + d.ID }

func (d Daemon) dir(lib string) string { return filepath.Join(lib, d.Kind, "ceph-"+d.ID) }

// Keeper makes, runs and removes this node's daemons. Its methods may be called at once.
type Keeper struct {
	node    string
	log     *slog.Logger
	service service
	lib     string                                                       // has the daemons' data
	records string                                                       // has a file for each daemon that is to run
	dev     string                                                       // /dev, but in tests
	sockets string                                                       // /run/ceph, but in tests
	logFile string                                                       // ceph.LogFile, but in tests
	ask     func(ctx context.Context, command ...string) ([]byte, error) // Ask, but in tests

	changing sync.Mutex // held while a daemon is made or removed: what has no record then is a crash's

	mu    sync.Mutex
	tried map[Daemon]time.Time // the last start; guarded by mu
	held  map[Daemon]Hold      // the last reason that was logged; guarded by mu
}

// New keeps the daemons of a node, by systemd where that runs, and otherwise in cgroups below the one at cgroup.
func New(node, cgroup string, log *slog.Logger) *Keeper {
	k := &Keeper{node: node, log: log, service: groups{cgroup}, lib: lib, records: filepath.Join(lib, "sauh"), ask: Ask, tried: map[Daemon]time.Time{}}
	k.logFile, k.dev, k.sockets, k.held = ceph.LogFile, "/dev", "/run/ceph", map[Daemon]Hold{}
	if _, err := os.Stat("/run/systemd/system"); err == nil {
		k.service = systemd{"/run/systemd/system"}
	}
	return k
}

// Installed says which programs are missing on this node.
func Installed() error {
	for _, p := range []string{"ceph", "ceph-mon", "ceph-mgr", "ceph-osd", "monmaptool", "rbd"} {
		if _, err := os.Stat("/usr/bin/" + p); err != nil {
			return fmt.Errorf("%s is not installed on this node: run `sauh ceph install` on it", p)
		}
	}
	return nil
}

// NodeUsers stands in storage.cfg for the user that each node has for its guests' disks, see [NodeUser].
const NodeUsers = "sauh.nodes"

// NodeUser opens the images that a node's guests may need, and may do no more.
func NodeUser(node string) string { return "sauh.node." + node }

// KeyringOf is the name of a user's file among those of Place.
func KeyringOf(user string) string { return "ceph.client." + user + ".keyring" }

// Place writes the cluster's files to /etc/ceph, by name, if they are not there. It refuses to write over the configuration of another Ceph.
func Place(files map[string][]byte) error {
	there, err := os.ReadFile(filepath.Join(etc, Conf))
	if err == nil && !ceph.IsShared(there) {
		return fmt.Errorf("this node has the configuration of another Ceph cluster in %s: move it and its keyrings elsewhere first", filepath.Join(etc, Conf))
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

// PlaceKey writes the keyring of a user that is no other node's to /etc/ceph.
func PlaceKey(user string, keyring []byte) error {
	return sys.WriteFile(filepath.Join(etc, KeyringOf(user)), keyring)
}

// List are the daemons that are to run here, monitors first.
func (k *Keeper) List() []Daemon { return k.list("") }

// left are those that were begun, or are half removed.
func (k *Keeper) left() []Daemon {
	whole := k.List()
	return slices.DeleteFunc(k.list(begunPrefix), func(d Daemon) bool { return slices.Contains(whole, d) })
}

func (k *Keeper) list(prefix string) []Daemon {
	entries, _ := os.ReadDir(k.records) // none is no daemon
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

// again is the pause before a daemon that ended is started once more.
const again = 5 * time.Second

// Ensure starts what is to run and does not, except for daemons that have a [Hold].
func (k *Keeper) Ensure(ctx context.Context) {
	for _, d := range k.List() {
		k.ensure(ctx, d)
	}
}

func (k *Keeper) ensure(ctx context.Context, d Daemon) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !slices.Contains(k.List(), d) || k.stopped(d) || k.service.running(ctx, d) || time.Since(k.tried[d]) < again { // it may have been removed since
		return
	}
	hold := k.service.hold(ctx, d)
	if hold == Crashed && k.held[d] != Crashed {
		k.log.Error("Ceph daemon is no longer restarted", "daemon", d.Name(), "err", k.crashError(d))
	}
	if k.held[d] = hold; hold != NotHeld {
		return
	}
	k.log.Info("starting Ceph daemon", "daemon", d.Name())
	if err := k.launch(ctx, d); err != nil {
		k.log.Error("cannot start Ceph daemon", "daemon", d.Name(), "err", err)
	}
}

// launch starts d, which is not running. The caller holds mu.
func (k *Keeper) launch(ctx context.Context, d Daemon) error {
	k.tried[d] = time.Now()
	delete(k.held, d)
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

// crashError tells the administrator what to do about a daemon that has the hold [Crashed].
func (k *Keeper) crashError(d Daemon) error {
	check := "`journalctl -u " + d.unit() + "`"
	if d.Kind == "osd" {
		check += " and the health of its disk"
	}
	return fmt.Errorf("%[1]s crashed repeatedly and is no longer restarted: check %[2]s, then run "+
		"`sauh ceph start %[1]s --node %[3]s`", d.Name(), check, k.node)
}

// begin claims d's directory. What an earlier creation left there, which a file beside the records tells, is removed.
func (k *Keeper) begin(d Daemon) error {
	if slices.Contains(k.List(), d) {
		return fmt.Errorf("node %s already has %s", k.node, d.Name())
	}
	if err := makeDirs(k.lib, filepath.Join(k.lib, d.Kind), k.records, "/run/ceph", "/var/log/ceph"); err != nil {
		return err
	}
	if err := k.unmark(d); err != nil { // left by an earlier daemon of this name
		return err
	}
	begun := k.begun(d)
	if _, err := os.Stat(begun); err == nil {
		if err := os.RemoveAll(d.dir(k.lib)); err != nil {
			return err
		}
	}
	if left, err := os.ReadDir(d.dir(k.lib)); err == nil && len(left) > 0 {
		return fmt.Errorf("%s contains data of a daemon that Sauh does not manage: move it elsewhere", d.dir(k.lib))
	}
	if err := os.WriteFile(begun, nil, 0o600); err != nil {
		return err
	}
	if err := makeDirs(d.dir(k.lib)); err != nil {
		return errors.Join(err, os.Remove(begun)) // or what comes there later would count as left
	}
	return nil
}

// begunPrefix is before the names of daemons that are not whole.
const begunPrefix = "begun-"

func (k *Keeper) begun(d Daemon) string { return filepath.Join(k.records, begunPrefix+d.Name()) }

// finish notes that d is whole, and starts it.
func (k *Keeper) finish(ctx context.Context, d Daemon) error {
	if err := sys.WriteFile(filepath.Join(k.records, d.Name()), nil); err != nil {
		return err
	}
	if err := os.Remove(k.begun(d)); err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.service.running(ctx, d) {
		return nil
	}
	return k.launch(ctx, d)
}

// drop ends d and removes its data.
func (k *Keeper) drop(ctx context.Context, d Daemon) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.remove(ctx, d)
}

// end ends d for good and keeps its data. The caller holds mu.
func (k *Keeper) end(ctx context.Context, d Daemon) error {
	if err := os.Rename(filepath.Join(k.records, d.Name()), k.begun(d)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return k.service.stop(ctx, d)
}

// remove is drop for who holds mu.
func (k *Keeper) remove(ctx context.Context, d Daemon) error {
	if err := k.end(ctx, d); err != nil {
		return err
	}
	return errors.Join(os.RemoveAll(d.dir(k.lib)), k.unmark(d), os.Remove(k.begun(d)))
}

// makeDirs makes directories that Ceph's user may write.
func makeDirs(paths ...string) error {
	for _, p := range paths {
		if err := os.MkdirAll(p, 0o755); err != nil {
			return err
		}
		if err := give(p); err != nil {
			return err
		}
	}
	return nil
}

// give makes a file Ceph's.
func give(path string) error {
	u, err := osuser.Lookup(user)
	if err != nil {
		return fmt.Errorf("%w: run `sauh ceph install` on this node", err)
	}
	uid, _ := strconv.Atoi(u.Uid) // Linux has numbers
	gid, _ := strconv.Atoi(u.Gid)
	return os.Chown(path, uid, gid)
}

// asCeph are the options of a program that is to be Ceph's user.
func asCeph() []string { return []string{"--setuser", user, "--setgroup", user} }

// Ask runs a command of `ceph` as its admin.
func Ask(ctx context.Context, command ...string) ([]byte, error) {
	return ceph.Ask(ctx, ceph.DefaultConf, command...)
}

// askAttempts is how often insist sends a command. Each attempt waits five seconds for a monitor.
const askAttempts = 6

// insist runs an idempotent command, and retries it while no monitor responds: the monitors of a new cluster hold an
// election whenever one joins, and compete for the CPU with the daemons that are starting.
func (k *Keeper) insist(ctx context.Context, command ...string) (answer []byte, err error) {
	for range askAttempts {
		if answer, err = k.ask(ctx, command...); !errors.Is(err, ceph.ErrSilent) || ctx.Err() != nil {
			break
		}
	}
	return answer, err
}

// askPace is the pause between two questions: each takes a quarter of a second of a processor, which new daemons need themselves.
const askPace = 400 * time.Millisecond

// await asks until ok says so of the answer, or ctx ends.
func (k *Keeper) await(ctx context.Context, what string, ok func([]byte) bool, command ...string) error {
	for {
		asked := time.Now()
		answer, err := k.ask(ctx, command...)
		if err == nil && ok(answer) {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%s: the daemon keeps retrying; if this persists, check /var/log/ceph on this node", what)
		case <-time.After(max(askPace, time.Since(asked))): // on a slow node, leave half of the time to the daemons
		}
	}
}
