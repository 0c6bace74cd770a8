package daemons

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
)

// Mon describes a monitor.
type Mon struct {
	First   bool       // of a new cluster
	FSID    string     // of a new cluster
	Address netip.Addr // this node's in Ceph's public network
	Keyring []byte     // the monitors'
}

// CreateMon makes this node's monitor and waits until it is one of the quorum. If that takes too long the monitor stays: the others may count on it by then,
// and the next call goes on waiting.
func (k *Keeper) CreateMon(ctx context.Context, m Mon) error {
	k.changing.Lock()
	defer k.changing.Unlock()
	d := Daemon{"mon", k.node}
	if slices.Contains(k.List(), d) {
		if answer, _ := k.ask(ctx, "quorum_status"); !slices.Contains(quorum(answer), k.node) { // without an answer there may be no quorum yet
			return k.ready(ctx, d)
		}
	}
	if err := k.begin(d); err != nil {
		return err
	}
	if err := k.makeMon(ctx, d, m); err != nil {
		return errors.Join(err, k.drop(context.WithoutCancel(ctx), d))
	}
	return k.ready(ctx, d)
}

func (k *Keeper) makeMon(ctx context.Context, d Daemon, m Mon) error {
	// A log that exists already may be another cluster's, and the new monitor may be unable to write to it.
	if err := os.Rename(k.logFile, k.logFile+".old"); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	tmp, err := os.MkdirTemp(k.lib, "mon-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(tmp) }() // what is left is two small files
	keyring, monmap := filepath.Join(tmp, "keyring"), filepath.Join(tmp, "monmap")
	if err := errors.Join(os.WriteFile(keyring, m.Keyring, 0o600), give(keyring), give(tmp)); err != nil {
		return err
	}
	if m.First {
		at := ceph.MonAddress(m.Address)
		_, err = sys.Output(ctx, "monmaptool", "--create", "--clobber", "--enable-all-features", "--fsid", m.FSID, "--addv", k.node, at, monmap)
	} else {
		_, err = k.insist(ctx, "mon", "getmap", "--out-file", monmap)
	}
	if err != nil {
		return err
	}
	if err := give(monmap); err != nil {
		return err
	}
	if _, err := sys.Output(ctx, append([]string{"ceph-mon", "--mkfs", "--id", k.node, "--monmap", monmap, "--keyring", keyring}, asCeph()...)...); err != nil {
		return err
	}
	return k.finish(ctx, d)
}

// ready waits until a monitor is one of the quorum, or an OSD is up.
func (k *Keeper) ready(ctx context.Context, d Daemon) error {
	if k.stopped(d) {
		return fmt.Errorf("%[1]s is stopped: run `sauh ceph start %[1]s --node %[2]s`", d.Name(), k.node)
	}
	await := func(what string, ok func([]byte) bool, command ...string) error {
		crashed := false
		err := k.await(ctx, d.Name()+" "+what, func(answer []byte) bool {
			crashed = k.service.hold(ctx, d) == Crashed
			return crashed || ok(answer)
		}, command...)
		if crashed {
			return k.crashError(d)
		}
		return err
	}
	switch d.Kind {
	case "mon":
		joined := func(answer []byte) bool { return slices.Contains(quorum(answer), k.node) }
		return await("has not joined the quorum yet", joined, "quorum_status")
	case "osd":
		id, err := strconv.Atoi(d.ID)
		if err != nil {
			return fmt.Errorf("%s has no numeric ID", d.Name())
		}
		return await("is not up yet", func(answer []byte) bool { return isUp(answer, id) }, "osd", "dump")
	}
	return nil
}

// quorum are the monitors that agree, as `ceph quorum_status` names them.
func quorum(answer []byte) []string {
	var q struct {
		Names []string `json:"quorum_names"`
	}
	_ = json.Unmarshal(answer, &q) // no answer names nobody
	return q.Names
}

// DestroyMon removes this node's monitor; the last one is refused, and one without which the others would have no majority.
func (k *Keeper) DestroyMon(ctx context.Context) error {
	k.changing.Lock()
	defer k.changing.Unlock()
	d := Daemon{"mon", k.node}
	if err := k.has(d); err != nil {
		return err
	}
	answer, err := k.ask(ctx, "quorum_status")
	if err != nil {
		return err
	}
	var q struct {
		Monmap struct{ Mons []struct{ Name string } }
	}
	if err := json.Unmarshal(answer, &q); err != nil {
		return fmt.Errorf("parse Ceph quorum status: %w", err)
	}
	left := slices.DeleteFunc(quorum(answer), func(n string) bool { return n == k.node })
	if all := len(q.Monmap.Mons) - 1; len(left) <= all/2 {
		return fmt.Errorf("removing the monitor on %s would leave Ceph without quorum and block all I/O: only %d of the %d other monitors are running", k.node, len(left), all)
	}
	if _, err := k.ask(ctx, "mon", "remove", k.node); err != nil {
		return err
	}
	return k.drop(ctx, d)
}

func (k *Keeper) has(d Daemon) error {
	if !slices.Contains(k.List(), d) {
		return fmt.Errorf("node %s has no %s: run `sauh ceph status` or `sauh ceph crush` to list the daemons of each node", k.node, d.Name())
	}
	return nil
}

// CreateMgr makes this node's manager.
func (k *Keeper) CreateMgr(ctx context.Context) (err error) {
	k.changing.Lock()
	defer k.changing.Unlock()
	d := Daemon{"mgr", k.node}
	if err := k.begin(d); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, k.drop(context.WithoutCancel(ctx), d))
		}
	}()
	if err := k.key(ctx, d, "mon", "allow profile mgr", "osd", "allow *", "mds", "allow *"); err != nil {
		return err
	}
	if err := k.configureManagers(ctx); err != nil {
		return err
	}
	return k.finish(ctx, d)
}

// configureManagers turns off the monitoring of disks and the deprecated REST module, which Sauh does not use and which
// cannot load on Debian 13. It does so once per cluster, so an administrator can turn them on again.
func (k *Keeper) configureManagers(ctx context.Context) error {
	const option = "mgr/devicehealth/enable_monitoring"
	answer, err := k.insist(ctx, "config", "dump")
	if err != nil || strings.Contains(string(answer), option) {
		return err
	}
	var refused *ceph.Refusal // later versions of Ceph have no such module
	if _, err := k.insist(ctx, "mgr", "module", "disable", "restful"); err != nil && !errors.As(err, &refused) {
		return err
	}
	_, err = k.insist(ctx, "config", "set", "mgr", option, "false", "--force") // no manager has told the monitors of this option yet
	return err
}

// key gives d a key of its own.
func (k *Keeper) key(ctx context.Context, d Daemon, caps ...string) error {
	answer, err := k.insist(ctx, append([]string{"auth", "get-or-create", d.Name()}, caps...)...)
	if err != nil {
		return err
	}
	text, err := ParseKey(d.Name(), answer)
	if err != nil {
		return err
	}
	file := filepath.Join(d.dir(k.lib), "keyring")
	return errors.Join(os.WriteFile(file, text, 0o600), give(file))
}

// ParseKey makes a keyring of the answer to `ceph auth get-or-create NAME`.
func ParseKey(name string, answer []byte) ([]byte, error) {
	var keys []struct{ Key string }
	if err := json.Unmarshal(answer, &keys); err != nil {
		return nil, fmt.Errorf("read the key of %s: %w", name, err)
	}
	if len(keys) != 1 || keys[0].Key == "" {
		return nil, fmt.Errorf("read the key of %s: Ceph's response contains no key", name)
	}
	return fmt.Appendf(nil, "[%s]\n\tkey = %s\n", name, keys[0].Key), nil
}

// DestroyMgr removes this node's manager.
func (k *Keeper) DestroyMgr(ctx context.Context) error {
	k.changing.Lock()
	defer k.changing.Unlock()
	d := Daemon{"mgr", k.node}
	if err := k.has(d); err != nil {
		return err
	}
	if err := k.drop(ctx, d); err != nil {
		return err
	}
	_, err := k.ask(ctx, "auth", "rm", d.Name())
	return err
}

// smallest is what an OSD needs to begin: its own database takes most of a GiB.
const smallest = 2 * units.GiB

// CreateOSD makes an OSD on a device, or in a new file of size bytes at path, and waits until it runs. It returns its number. If that takes too long the OSD
// stays, and the next call for the same place goes on waiting.
func (k *Keeper) CreateOSD(ctx context.Context, path string, size int64) (id int, _ error) {
	k.changing.Lock()
	defer k.changing.Unlock()
	if err := k.undoBegun(ctx); err != nil {
		return 0, err
	}
	if d, ok := k.on(path); ok {
		known, err := k.known(ctx, d)
		if err != nil {
			return 0, err
		}
		if known {
			id, _ := strconv.Atoi(d.ID) // Ceph gave it
			return id, k.ready(ctx, d)
		}
	}
	file, err := checkPlace(ctx, path, size)
	if err != nil {
		return 0, err
	}
	uuid := ceph.NewUUID()
	answer, err := k.insist(ctx, "osd", "new", uuid)
	if err != nil {
		return 0, err
	}
	var made struct{ OSDID int }
	if err := json.Unmarshal(answer, &made); err != nil {
		return 0, fmt.Errorf("read the ID of the new OSD: %w", err)
	}
	d := Daemon{"osd", strconv.Itoa(made.OSDID)}
	err = k.begin(d)
	if err == nil {
		err = k.note(d, uuid, path)
	}
	if err != nil { // what is there may be another daemon's
		return 0, errors.Join(err, k.purgeNew(context.WithoutCancel(ctx), d))
	}
	if !file {
		size = 0
	}
	if err := k.makeOSD(ctx, d, uuid, path, size); err != nil {
		return 0, errors.Join(err, k.undo(context.WithoutCancel(ctx), d))
	}
	return made.OSDID, k.ready(ctx, d)
}

// note has an OSD's directory say which one it is and where, as Ceph wants it and undo needs it.
func (k *Keeper) note(d Daemon, uuid, path string) error {
	fsid := filepath.Join(d.dir(k.lib), "fsid")
	return errors.Join(sys.WriteFile(fsid, []byte(uuid+"\n")), give(fsid), os.Symlink(lastingName(path), filepath.Join(d.dir(k.lib), "block")))
}

// makeOSD makes a file if size is not 0.
func (k *Keeper) makeOSD(ctx context.Context, d Daemon, uuid, path string, size int64) error {
	if size > 0 {
		if err := sparse(path, size); err != nil {
			return err
		}
	} else if err := eraseLabelCopies(path); err != nil {
		return err
	}
	if err := errors.Join(give(filepath.Join(d.dir(k.lib), "block")), k.key(ctx, d, "mon", "allow profile osd", "mgr", "allow profile osd", "osd", "allow *")); err != nil {
		return err
	}
	if _, err := sys.Output(ctx, append([]string{"ceph-osd", "--mkfs", "--id", d.ID, "--osd-uuid", uuid, "--no-mon-config"}, asCeph()...)...); err != nil {
		return err
	}
	return k.finish(ctx, d)
}

// on returns this node's OSD whose device or file is at path.
func (k *Keeper) on(path string) (d Daemon, ok bool) {
	at, err := os.Stat(path)
	if err != nil {
		return d, false
	}
	for _, d := range k.List() {
		if there, err := os.Stat(filepath.Join(d.dir(k.lib), "block")); err == nil && os.SameFile(at, there) {
			return d, true
		}
	}
	return d, false
}

// undoBegun takes back what a crash left of OSDs: their numbers would count as lost for ever, and their disks as full.
func (k *Keeper) undoBegun(ctx context.Context) error {
	for _, d := range k.left() {
		if d.Kind != "osd" {
			continue // the next attempt has the same name and clears it away
		}
		if err := k.undo(ctx, d); err != nil {
			return fmt.Errorf("clean up partially created %s: %w", d.Name(), err)
		}
	}
	return nil
}

// undone bounds how long undo waits for Ceph: what it does not get done is left to the next CreateOSD.
const undone = 30 * time.Second

// undo takes back an OSD that was begun and has never run, of which Ceph makes sure.
func (k *Keeper) undo(ctx context.Context, d Daemon) error {
	ctx, cancel := context.WithTimeout(ctx, undone)
	defer cancel()
	k.mu.Lock()
	defer k.mu.Unlock()
	if err := k.end(ctx, d); err != nil {
		return err
	}
	known, err := k.known(ctx, d)
	if err != nil {
		return err
	}
	purged := filepath.Join(d.dir(k.lib), "purged") // tells the next attempt, for which Ceph does not know the OSD any more, that its disk is to be cleared
	if known {
		if err := sys.WriteFile(purged, nil); err != nil {
			return err
		}
		if err := k.purgeNew(ctx, d); err != nil {
			return err
		}
	}
	if _, err := os.Stat(purged); err == nil {
		// What is on the disk then is said when somebody wants to use it.
		if err := k.clear(ctx, d, true, func(string, ...any) {}); err != nil {
			return err
		}
	}
	return k.remove(ctx, d)
}

func (k *Keeper) purgeNew(ctx context.Context, d Daemon) error {
	ctx, cancel := context.WithTimeout(ctx, undone)
	defer cancel()
	_, err := k.ask(ctx, "osd", "purge-new", d.ID, "--yes-i-really-mean-it")
	return err
}

// isUp reads `ceph osd dump`.
func isUp(answer []byte, id int) bool {
	var dump struct{ OSDs []struct{ OSD, Up int } }
	_ = json.Unmarshal(answer, &dump) // no answer, no OSD
	return slices.ContainsFunc(dump.OSDs, func(o struct{ OSD, Up int }) bool { return o.OSD == id && o.Up == 1 })
}

// CheckPlace refuses what CreateOSD would refuse as its place.
func CheckPlace(ctx context.Context, path string, size int64) error {
	_, err := checkPlace(ctx, path, size)
	return err
}

// checkPlace refuses what cannot be an OSD's, and says whether path is to be a file.
func checkPlace(ctx context.Context, path string, size int64) (file bool, err error) {
	if !filepath.IsAbs(path) {
		return false, fmt.Errorf("%s is not an absolute path: specify a device such as /dev/sdb, or the path and size of a new file", path)
	}
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, os.ErrNotExist) && strings.HasPrefix(path, "/dev/"):
		return false, fmt.Errorf("device %s was not found on this node: run `lsblk` to list devices", path)
	case errors.Is(err, os.ErrNotExist) && size == 0:
		return false, fmt.Errorf("%s does not exist: specify a device, or use --size to create a file", path)
	case errors.Is(err, os.ErrNotExist) && size < smallest:
		return false, fmt.Errorf("an OSD requires at least %s, got %s", units.FormatBytes(smallest), units.FormatBytes(size))
	case errors.Is(err, os.ErrNotExist):
		return true, nil
	case err != nil:
		return false, err
	case info.Mode()&os.ModeDevice == 0 || info.Mode()&os.ModeCharDevice != 0:
		return false, fmt.Errorf("%s exists and is not a block device: specify a device, or a file that does not exist yet", path)
	case size != 0:
		return false, fmt.Errorf("%s is a device, and an OSD uses the whole device: omit the size", path)
	}
	return false, checkBlank(ctx, path)
}

// sparse makes a file that was not there, or none.
func sparse(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Truncate(size), f.Close(), give(path)); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// lastingName is the name of a device that is the same after the next boot, or path.
func lastingName(path string) string {
	device, err := filepath.EvalSymlinks(path)
	if err != nil {
		return path
	}
	names, _ := filepath.Glob("/dev/disk/by-id/*") // the pattern is right
	for _, name := range names {
		if to, err := filepath.EvalSymlinks(name); err == nil && to == device {
			return name
		}
	}
	return path
}

// DestroyOSD removes an OSD of this node, and what is on its device with wipe. It refuses one whose data has no other copies, unless force. One that broke off
// is repeated. Of an OSD that Ceph has forgotten it removes what is here. logf is told what is left.
func (k *Keeper) DestroyOSD(ctx context.Context, id int, wipe, force bool, logf func(string, ...any)) error {
	k.changing.Lock()
	defer k.changing.Unlock()
	d := Daemon{"osd", strconv.Itoa(id)}
	if err := k.has(d); err != nil {
		return err
	}
	known, err := k.known(ctx, d)
	if err != nil {
		return err
	}
	if !known {
		logf("NOTE: this node's %s was already removed from Ceph, and any OSD with that ID is a different one: removing only the local data", d.Name())
	}
	if known && !force {
		objection, err := ceph.Objection(ctx, k.ask, "destroy", "osd", d.ID)
		if err != nil {
			return fmt.Errorf("check whether %s can be destroyed: %w", d.Name(), err)
		}
		if objection != "" {
			return fmt.Errorf("%s still holds required data (%s): run `sauh ceph osd out %d` and wait for rebalancing to finish, "+
				"or use --force to destroy it anyway", d.Name(), objection, id)
		}
	}
	k.mu.Lock() // nobody starts it again meanwhile, unless this fails
	defer k.mu.Unlock()
	if err := k.service.stop(ctx, d); err != nil {
		return err
	}
	if known {
		for _, command := range [][]string{{"osd", "down", d.ID}, {"osd", "purge", d.ID, "--yes-i-really-mean-it"}} { // one that counts as up is not purged
			if _, err := k.ask(ctx, command...); err != nil {
				return err
			}
		}
	}
	if err := k.clear(ctx, d, wipe, logf); err != nil {
		return err
	}
	return k.remove(ctx, d)
}

// known says whether Ceph's OSD of that number is this node's: the number of one that was forgotten is given to the next, on whichever node.
func (k *Keeper) known(ctx context.Context, d Daemon) (bool, error) {
	answer, err := k.ask(ctx, "osd", "dump")
	if err != nil {
		return false, err
	}
	var dump struct {
		OSDs []struct {
			OSD  int
			UUID string
		}
	}
	if err := json.Unmarshal(answer, &dump); err != nil {
		return false, fmt.Errorf("read Ceph OSD list: %w", err)
	}
	for _, o := range dump.OSDs {
		if strconv.Itoa(o.OSD) == d.ID {
			return o.UUID == k.uuid(d), nil
		}
	}
	return false, nil
}

// Purge removes all daemons of this node with their data, and the cluster's files from /etc/ceph. It asks no monitor. logf is told what is left.
func (k *Keeper) Purge(ctx context.Context, logf func(string, ...any)) error {
	k.changing.Lock()
	defer k.changing.Unlock()
	for _, d := range append(k.List(), k.left()...) {
		if err := k.purge(ctx, d, logf); err != nil {
			return err
		}
	}
	conf := filepath.Join(etc, Conf)
	if there, err := os.ReadFile(conf); err != nil || !ceph.IsShared(there) {
		return nil // it is somebody else's, or none
	}
	keyrings, _ := filepath.Glob(filepath.Join(etc, "ceph.client.*.keyring")) // the pattern is right
	for _, file := range append(keyrings, conf) {
		if err := os.Remove(file); err != nil {
			return err
		}
	}
	return nil
}

func (k *Keeper) purge(ctx context.Context, d Daemon, logf func(string, ...any)) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if err := k.service.stop(ctx, d); err != nil {
		return err
	}
	if d.Kind == "osd" {
		if err := k.clear(ctx, d, true, logf); err != nil {
			return err
		}
	}
	return k.remove(ctx, d)
}
