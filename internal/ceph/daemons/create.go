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
	"uuid"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
)

// Mon describes a monitor.
type Mon struct {
	First   bool       // it is the first monitor of a new cluster
	FSID    string     // of a new cluster
	Address netip.Addr // this node's address in Ceph's public network
	Keyring []byte     // the monitors' shared keyring
}

// CreateMon creates this node's monitor and waits until it has joined the quorum. On a timeout the monitor stays,
// because the others may already count it, and the next call resumes the wait.
func (k *Supervisor) CreateMon(ctx context.Context, m Mon) error {
	k.changeMu.Lock()
	defer k.changeMu.Unlock()
	d := Daemon{"mon", k.node}
	if slices.Contains(k.List(), d) {
		// an error may mean that there is no quorum yet
		if answer, _ := k.ask(ctx, "quorum_status"); !slices.Contains(quorum(answer), k.node) {
			return k.awaitReady(ctx, d)
		}
	}
	if err := k.beginCreate(d); err != nil {
		return err
	}
	if err := k.makeMon(ctx, d, m); err != nil {
		return errors.Join(err, k.remove(context.WithoutCancel(ctx), d))
	}
	return k.awaitReady(ctx, d)
}

func (k *Supervisor) makeMon(ctx context.Context, d Daemon, m Mon) error {
	// A log that exists already may be another cluster's, and the new monitor may be unable to write to it.
	if err := os.Rename(k.logFile, k.logFile+".old"); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	tmp, err := os.MkdirTemp(k.lib, "mon-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(tmp) }() // a failure only leaves two small files behind
	keyring, monmap := filepath.Join(tmp, "keyring"), filepath.Join(tmp, "monmap")
	if err := errors.Join(os.WriteFile(keyring, m.Keyring, 0o600), chownToCeph(keyring), chownToCeph(tmp)); err != nil {
		return err
	}
	if m.First {
		at := ceph.MonAddress(m.Address)
		_, err = sys.Output(ctx, "monmaptool", "--create", "--clobber", "--enable-all-features", "--fsid", m.FSID,
			"--addv", k.node, at, monmap)
	} else {
		_, err = k.askWithRetry(ctx, "mon", "getmap", "--out-file", monmap)
	}
	if err != nil {
		return err
	}
	if err := chownToCeph(monmap); err != nil {
		return err
	}
	if _, err := sys.Output(ctx,
		append([]string{"ceph-mon", "--mkfs", "--id", k.node, "--monmap", monmap, "--keyring", keyring},
			asCeph()...)...); err != nil {
		return err
	}
	return k.finishCreate(ctx, d)
}

// awaitReady waits until a monitor is in the quorum, or an OSD is up.
func (k *Supervisor) awaitReady(ctx context.Context, d Daemon) error {
	if k.hasStopMarker(d) {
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

// quorum returns the monitors in the output of `ceph quorum_status`.
func quorum(answer []byte) []string {
	var q struct {
		Names []string `json:"quorum_names"`
	}
	_ = json.Unmarshal(answer, &q) // invalid output means an empty quorum
	return q.Names
}

// DestroyMon removes this node's monitor. It refuses if that is the last one, or if the others would have no majority.
func (k *Supervisor) DestroyMon(ctx context.Context) error {
	k.changeMu.Lock()
	defer k.changeMu.Unlock()
	d := Daemon{"mon", k.node}
	if err := k.checkExists(d); err != nil {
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
	remaining := slices.DeleteFunc(quorum(answer), func(n string) bool { return n == k.node })
	if all := len(q.Monmap.Mons) - 1; len(remaining) <= all/2 {
		return fmt.Errorf("removing the monitor on %s would leave Ceph without quorum and block all I/O: "+
			"only %d of the %d other monitors are running", k.node, len(remaining), all)
	}
	if _, err := k.ask(ctx, "mon", "remove", k.node); err != nil {
		return err
	}
	return k.remove(ctx, d)
}

func (k *Supervisor) checkExists(d Daemon) error {
	if !slices.Contains(k.List(), d) {
		return fmt.Errorf(
			"node %s has no %s: run `sauh ceph status` or `sauh ceph crush` to list the daemons of each node",
			k.node, d.Name(),
		)
	}
	return nil
}

// CreateMgr creates this node's manager.
func (k *Supervisor) CreateMgr(ctx context.Context) (err error) {
	k.changeMu.Lock()
	defer k.changeMu.Unlock()
	d := Daemon{"mgr", k.node}
	if err := k.beginCreate(d); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, k.remove(context.WithoutCancel(ctx), d))
		}
	}()
	if err := k.createKey(ctx, d, "mon", "allow profile mgr", "osd", "allow *", "mds", "allow *"); err != nil {
		return err
	}
	if err := k.configureManagers(ctx); err != nil {
		return err
	}
	return k.finishCreate(ctx, d)
}

// configureManagers turns off the monitoring of disks and the deprecated REST module, which Sauh does not use and which
// cannot load on Debian 13. It does so once per cluster, so an administrator can turn them on again.
func (k *Supervisor) configureManagers(ctx context.Context) error {
	const option = "mgr/devicehealth/enable_monitoring"
	answer, err := k.askWithRetry(ctx, "config", "dump")
	if err != nil || strings.Contains(string(answer), option) {
		return err
	}
	var refused *ceph.Refusal // later versions of Ceph have no such module
	if _, err := k.askWithRetry(ctx, "mgr", "module", "disable", "restful"); err != nil && !errors.As(err, &refused) {
		return err
	}
	// no manager has registered this option with the monitors yet
	_, err = k.askWithRetry(ctx, "config", "set", "mgr", option, "false", "--force")
	return err
}

// createKey creates d's key and writes its keyring.
func (k *Supervisor) createKey(ctx context.Context, d Daemon, caps ...string) error {
	answer, err := k.askWithRetry(ctx, append([]string{"auth", "get-or-create", d.Name()}, caps...)...)
	if err != nil {
		return err
	}
	text, err := ParseKey(d.Name(), answer)
	if err != nil {
		return err
	}
	file := filepath.Join(d.dir(k.lib), "keyring")
	return errors.Join(os.WriteFile(file, text, 0o600), chownToCeph(file))
}

// ParseKey converts the output of `ceph auth get-or-create NAME` to a keyring.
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
func (k *Supervisor) DestroyMgr(ctx context.Context) error {
	k.changeMu.Lock()
	defer k.changeMu.Unlock()
	d := Daemon{"mgr", k.node}
	if err := k.checkExists(d); err != nil {
		return err
	}
	if err := k.remove(ctx, d); err != nil {
		return err
	}
	_, err := k.ask(ctx, "auth", "rm", d.Name())
	return err
}

// minOSDSize is the minimum size of an OSD, whose database takes most of a GiB.
const minOSDSize = 2 * units.GiB

// CreateOSD creates an OSD on a device, or in a new file of size bytes at path, waits until it is up, and returns its
// number. On a timeout the OSD stays, and the next call for the same path resumes the wait.
func (k *Supervisor) CreateOSD(ctx context.Context, path string, size int64) (id int, _ error) {
	k.changeMu.Lock()
	defer k.changeMu.Unlock()
	if err := k.rollBackPartialOSDs(ctx); err != nil {
		return 0, err
	}
	if d, ok := k.osdAt(path); ok {
		known, err := k.isRegistered(ctx, d)
		if err != nil {
			return 0, err
		}
		if known {
			id, _ := strconv.Atoi(d.ID) // Ceph assigned it
			return id, k.awaitReady(ctx, d)
		}
	}
	file, err := checkOSDPath(ctx, path, size)
	if err != nil {
		return 0, err
	}
	osdUUID := uuid.New().String()
	answer, err := k.askWithRetry(ctx, "osd", "new", osdUUID)
	if err != nil {
		return 0, err
	}
	var created struct{ OSDID int }
	if err := json.Unmarshal(answer, &created); err != nil {
		return 0, fmt.Errorf("read the ID of the new OSD: %w", err)
	}
	d := Daemon{"osd", strconv.Itoa(created.OSDID)}
	err = k.beginCreate(d)
	if err == nil {
		err = k.recordIdentity(d, osdUUID, path)
	}
	if err != nil { // the directory may belong to another daemon
		return 0, errors.Join(err, k.purgeNew(context.WithoutCancel(ctx), d))
	}
	if !file {
		size = 0
	}
	if err := k.makeOSD(ctx, d, osdUUID, path, size); err != nil {
		return 0, errors.Join(err, k.rollBackOSD(context.WithoutCancel(ctx), d))
	}
	return created.OSDID, k.awaitReady(ctx, d)
}

// recordIdentity writes an OSD's UUID and device link to its directory. Both Ceph and rollBackOSD need them.
func (k *Supervisor) recordIdentity(d Daemon, uuid, path string) error {
	fsid := filepath.Join(d.dir(k.lib), "fsid")
	return errors.Join(sys.WriteFile(fsid, []byte(uuid+"\n")), chownToCeph(fsid),
		os.Symlink(stableName(path), filepath.Join(d.dir(k.lib), "block")))
}

// makeOSD initializes and starts an OSD. It first creates a file unless size is 0.
func (k *Supervisor) makeOSD(ctx context.Context, d Daemon, uuid, path string, size int64) error {
	if size > 0 {
		if err := createSparse(path, size); err != nil {
			return err
		}
	} else if err := eraseLabelCopies(path); err != nil {
		return err
	}
	if err := errors.Join(chownToCeph(filepath.Join(d.dir(k.lib), "block")),
		k.createKey(ctx, d, "mon", "allow profile osd", "mgr", "allow profile osd", "osd", "allow *")); err != nil {
		return err
	}
	if _, err := sys.Output(ctx,
		append([]string{"ceph-osd", "--mkfs", "--id", d.ID, "--osd-uuid", uuid, "--no-mon-config"},
			asCeph()...)...); err != nil {
		return err
	}
	return k.finishCreate(ctx, d)
}

// osdAt returns this node's OSD whose device or file is at path.
func (k *Supervisor) osdAt(path string) (d Daemon, ok bool) {
	at, err := os.Stat(path)
	if err != nil {
		return d, false
	}
	for _, d := range k.List() {
		if existing, err := os.Stat(filepath.Join(d.dir(k.lib), "block")); err == nil && os.SameFile(at, existing) {
			return d, true
		}
	}
	return d, false
}

// rollBackPartialOSDs rolls back the OSDs that a crash left partially created. Otherwise their numbers would count as
// lost forever, and their disks as used.
func (k *Supervisor) rollBackPartialOSDs(ctx context.Context) error {
	for _, d := range k.listPartial() {
		if d.Kind != "osd" {
			continue // the next attempt to create it uses the same name and cleans up
		}
		if err := k.rollBackOSD(ctx, d); err != nil {
			return fmt.Errorf("clean up partially created %s: %w", d.Name(), err)
		}
	}
	return nil
}

// rollbackTimeout bounds how long rollBackOSD waits for Ceph. The next CreateOSD finishes the rest.
const rollbackTimeout = 30 * time.Second

// rollBackOSD rolls back a partially created OSD. Ceph verifies that it has never run.
func (k *Supervisor) rollBackOSD(ctx context.Context, d Daemon) error {
	ctx, cancel := context.WithTimeout(ctx, rollbackTimeout)
	defer cancel()
	k.mu.Lock()
	defer k.mu.Unlock()
	if err := k.disable(ctx, d); err != nil {
		return err
	}
	known, err := k.isRegistered(ctx, d)
	if err != nil {
		return err
	}
	// This file makes a retry erase the disk, although Ceph no longer lists the OSD by then.
	purged := filepath.Join(d.dir(k.lib), "purged")
	if known {
		if err := sys.WriteFile(purged, nil); err != nil {
			return err
		}
		if err := k.purgeNew(ctx, d); err != nil {
			return err
		}
	}
	if _, err := os.Stat(purged); err == nil {
		// Remaining data is reported when the disk is next used.
		if err := k.eraseOSD(ctx, d, true, func(string, ...any) {}); err != nil {
			return err
		}
	}
	return k.removeLocked(ctx, d)
}

func (k *Supervisor) purgeNew(ctx context.Context, d Daemon) error {
	ctx, cancel := context.WithTimeout(ctx, rollbackTimeout)
	defer cancel()
	_, err := k.ask(ctx, "osd", "purge-new", d.ID, "--yes-i-really-mean-it")
	return err
}

// isUp reports whether an OSD is up in the output of `ceph osd dump`.
func isUp(answer []byte, id int) bool {
	var dump struct{ OSDs []struct{ OSD, Up int } }
	_ = json.Unmarshal(answer, &dump) // invalid output means not up
	return slices.ContainsFunc(dump.OSDs, func(o struct{ OSD, Up int }) bool { return o.OSD == id && o.Up == 1 })
}

// CheckOSDPath returns the error that CreateOSD would return for an unsuitable path or size.
func CheckOSDPath(ctx context.Context, path string, size int64) error {
	_, err := checkOSDPath(ctx, path, size)
	return err
}

// checkOSDPath validates the location of a new OSD, and reports whether it is a file to be created.
func checkOSDPath(ctx context.Context, path string, size int64) (file bool, err error) {
	if !filepath.IsAbs(path) {
		return false, fmt.Errorf(
			"%s is not an absolute path: specify a device such as /dev/sdb, or the path and size of a new file", path,
		)
	}
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, os.ErrNotExist) && strings.HasPrefix(path, "/dev/"):
		return false, fmt.Errorf("device %s was not found on this node: run `lsblk` to list devices", path)
	case errors.Is(err, os.ErrNotExist) && size == 0:
		return false, fmt.Errorf("%s does not exist: specify a device, or use --size to create a file", path)
	case errors.Is(err, os.ErrNotExist) && size < minOSDSize:
		return false, fmt.Errorf("an OSD requires at least %s, got %s",
			units.FormatBytes(minOSDSize), units.FormatBytes(size))
	case errors.Is(err, os.ErrNotExist):
		return true, nil
	case err != nil:
		return false, err
	case info.Mode()&os.ModeDevice == 0 || info.Mode()&os.ModeCharDevice != 0:
		return false,
			fmt.Errorf("%s exists and is not a block device: specify a device, or a file that does not exist yet", path)
	case size != 0:
		return false, fmt.Errorf("%s is a device, and an OSD uses the whole device: omit the size", path)
	}
	return false, checkBlank(ctx, path)
}

// createSparse creates a new sparse file, and leaves nothing behind on an error.
func createSparse(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Truncate(size), f.Close(), chownToCeph(path)); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// stableName returns a name for a device that survives a reboot, or path if there is none.
func stableName(path string) string {
	device, err := filepath.EvalSymlinks(path)
	if err != nil {
		return path
	}
	names, _ := filepath.Glob("/dev/disk/by-id/*") // the pattern is valid
	for _, name := range names {
		if to, err := filepath.EvalSymlinks(name); err == nil && to == device {
			return name
		}
	}
	return path
}

// DestroyOSD removes an OSD of this node and, with wipe, erases its device. Without force, it refuses an OSD that holds
// data with no other replicas. An interrupted call can be retried. If Ceph no longer knows the OSD, only the local data
// is removed. logf receives notes about what remains.
func (k *Supervisor) DestroyOSD(ctx context.Context, id int, wipe, force bool, logf func(string, ...any)) error {
	k.changeMu.Lock()
	defer k.changeMu.Unlock()
	d := Daemon{"osd", strconv.Itoa(id)}
	if err := k.checkExists(d); err != nil {
		return err
	}
	known, err := k.isRegistered(ctx, d)
	if err != nil {
		return err
	}
	if !known {
		logf("NOTE: this node's %s was already removed from Ceph, and any OSD with that ID is a different one: "+
			"removing only the local data", d.Name())
	}
	if known && !force {
		objection, err := ceph.CheckSafety(ctx, k.ask, "destroy", "osd", d.ID)
		if err != nil {
			return fmt.Errorf("check whether %s can be destroyed: %w", d.Name(), err)
		}
		if objection != "" {
			return fmt.Errorf("%s still holds required data (%s): run `sauh ceph osd out %d` and wait for "+
				"rebalancing to finish, or use --force to destroy it anyway", d.Name(), objection, id)
		}
	}
	k.mu.Lock() // prevents a restart meanwhile
	defer k.mu.Unlock()
	if err := k.service.stop(ctx, d); err != nil {
		return err
	}
	if known {
		// Ceph does not purge an OSD that is up
		for _, command := range [][]string{{"osd", "down", d.ID}, {"osd", "purge", d.ID, "--yes-i-really-mean-it"}} {
			if _, err := k.ask(ctx, command...); err != nil {
				return err
			}
		}
	}
	if err := k.eraseOSD(ctx, d, wipe, logf); err != nil {
		return err
	}
	return k.removeLocked(ctx, d)
}

// isRegistered reports whether Ceph's OSD with d's number is this node's. Ceph reuses the number of a removed OSD, on
// any node.
func (k *Supervisor) isRegistered(ctx context.Context, d Daemon) (bool, error) {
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

// Purge removes all daemons of this node with their data, and the cluster's files from /etc/ceph. It contacts no
// monitor. logf receives notes about what remains.
func (k *Supervisor) Purge(ctx context.Context, logf func(string, ...any)) error {
	k.changeMu.Lock()
	defer k.changeMu.Unlock()
	for _, d := range append(k.List(), k.listPartial()...) {
		if err := k.purge(ctx, d, logf); err != nil {
			return err
		}
	}
	conf := filepath.Join(etc, Conf)
	if existing, err := os.ReadFile(conf); err != nil || !ceph.IsShared(existing) {
		return nil // missing, or another cluster's
	}
	keyrings, _ := filepath.Glob(filepath.Join(etc, "ceph.client.*.keyring")) // the pattern is valid
	for _, file := range append(keyrings, conf) {
		if err := os.Remove(file); err != nil {
			return err
		}
	}
	return nil
}

func (k *Supervisor) purge(ctx context.Context, d Daemon, logf func(string, ...any)) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if err := k.service.stop(ctx, d); err != nil {
		return err
	}
	if d.Kind == "osd" {
		if err := k.eraseOSD(ctx, d, true, logf); err != nil {
			return err
		}
	}
	return k.removeLocked(ctx, d)
}
