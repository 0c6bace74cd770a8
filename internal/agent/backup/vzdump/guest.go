package vzdump

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/archive"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/storage"
)

const (
	// busyTimeout is how long a job waits for another operation on a guest, such as a start or a snapshot.
	busyTimeout = 5 * time.Minute
	// cleanupTimeout bounds each step that returns a guest to its normal state. What is left is cleaned up later.
	cleanupTimeout = 10 * time.Second
	// confirmTimeout is how long a finished backup waits for quorum, which it needs to confirm that the guest has not
	// left this node.
	confirmTimeout = time.Minute
)

// guestBackup is the backup of one guest.
type guestBackup struct {
	*run
	id   model.VMID
	kind model.GuestKind
	name string
	// conf is valid while the guest's lock is held.
	conf *pveconf.Guest
	// running is whether the guest ran when the backup began.
	running bool
	// time is that of the backup, and is part of its name.
	time time.Time
	// target and logFile are the paths of the archive and its log, also before they exist. In a repository, target is
	// the volume ID once the backup is complete.
	target, logFile string
	// storedName is the name of the backup once it is complete.
	storedName string
	// restartErr is why the guest is not running again after a backup in stop mode.
	restartErr error
}

// backUpGuest backs up one guest, and records the outcome.
func (r *run) backUpGuest(ctx context.Context, id model.VMID) {
	b := &guestBackup{run: r, id: id, running: r.Processes.Get(id) != nil}
	if g, err := r.Files.Owner(id); err == nil {
		b.kind, b.name = g.Config.Kind(), g.Config.Name()
	}
	b.logStart()
	out := r.backUpAndPrune(ctx, id, b.create)
	if b.storedName != "" {
		for _, d := range b.conf.BackupOmissions() {
			out.Omitted = append(out.Omitted, d.String())
		}
	}
	r.outcomes = append(r.outcomes, out)
	b.logEnd(out)
	if b.storedName == "" {
		b.hookOrWarn(ctx, "backup-abort")
	}
	b.saveLog(ctx)
}

func (b *guestBackup) create(ctx context.Context) (backup.Result, error) {
	// the steps below run without the lock, so that HA never waits for a script or for the reader of a stream
	began := time.Now()
	res, err := b.whileLocked(ctx)
	if err == nil && b.location.Stream != nil {
		timeoutCtx, cancel := context.WithTimeout(ctx, storage.StallTimeout)
		defer cancel()
		err = b.location.Stream.Finish(timeoutCtx, res.Stored)
	}
	if err != nil {
		return res, errors.Join(err, b.restartErr)
	}
	if b.storedName = res.Info.Name; b.location.Repository != nil {
		b.target = b.volume(b.storedName)
		b.info("transferred %s in %.0f seconds", vzdump.LogSize(res.Read), time.Since(began).Seconds()) // for Checkmk
	} else {
		b.info("archive file size: %s", vzdump.LogSize(res.Info.Size))
	}
	if err := b.hook(ctx, "backup-end"); err != nil {
		b.logf("WARN: the backup is complete, but %v", err)
	}
	if b.restartErr != nil {
		return res, fmt.Errorf("%s is complete, but %w", b.volume(b.storedName), b.restartErr)
	}
	return res, nil
}

// whileLocked is the part of the backup that holds the guest's lock.
func (b *guestBackup) whileLocked(ctx context.Context) (res backup.Result, err error) {
	ctx, unlock, err := b.lock(ctx, b.id)
	if err != nil {
		return res, err
	}
	defer unlock()
	if err := b.check(ctx); err != nil {
		return res, err
	}
	b.kind, b.name, b.running = b.conf.Kind(), b.conf.Name(), b.Processes.Get(b.id) != nil
	b.logSettings()
	if err := b.chooseName(ctx); err != nil {
		return res, err
	}
	if err = b.hook(ctx, "backup-start"); err == nil {
		res, err = b.storeInMode(ctx)
	}
	if err != nil && ctx.Err() != nil {
		err = causeOf(ctx)
	}
	return res, err
}

// mode returns the effective backup mode. As in Proxmox VE, it is "stop" for a guest that is not running.
func (b *guestBackup) mode() vzdump.Mode {
	if !b.running {
		return vzdump.Stop
	}
	return b.opts.Mode
}

// chooseName sets the backup's time, and the paths that follow from it.
func (b *guestBackup) chooseName(ctx context.Context) error {
	if b.time = b.nextTime(ctx, b.id); b.location.Stream != nil {
		b.target = "-"
	}
	if b.location.Dump == "" {
		return nil
	}
	m := backup.Manifest{Type: backup.Type(b.kind.Type()), VMID: b.id, Time: b.time}
	file, log, err := archive.FileNames(m, b.opts.Compression)
	b.target, b.logFile = filepath.Join(b.location.Dump, file), filepath.Join(b.location.Dump, log)
	return err
}

// lock takes the guest's lock so that HA can interrupt the backup, which ends the returned context.
func (r *run) lock(ctx context.Context, id model.VMID) (lockCtx context.Context, unlock func(), err error) {
	timeout := time.After(busyTimeout)
	for {
		lockCtx, unlock, err = r.Tasks.Locks.TryLockInterruptible(ctx, id, guest.LockBackup)
		var busy *api.GuestBusyError
		if !errors.As(err, &busy) || r.opts.JobID == "" {
			return lockCtx, unlock, err
		}
		r.logf("waiting for another operation on the guest: %s", busy.What)
		select {
		case <-busy.Done:
		case <-timeout:
			return nil, nil, err
		case <-ctx.Done():
			return nil, nil, causeOf(ctx)
		}
	}
}

func (b *guestBackup) editor() state.GuestEditor {
	return state.GuestEditor{Node: b.Node, Store: b.Store}
}

// check reads the configuration, and refuses a guest that cannot be backed up now.
func (b *guestBackup) check(ctx context.Context) (err error) {
	if _, err := b.Files.Readable(b.id); err != nil {
		return err
	}
	// Unknown fails if this node cannot tell whether the guest is running
	if err := b.Processes.Unknown(b.id); err != nil {
		return err
	}
	if b.conf, err = b.editor().Read(ctx, b.id); err != nil {
		return err
	}
	if err := b.Disks.CheckBackup(b.id, b.conf); err != nil {
		return err
	}
	if b.opts.Protected && b.opts.Storage != "" {
		return b.Catalog.CheckProtectedLimit(ctx, b.opts.Storage, b.id)
	}
	return nil
}

// store creates the backup. It calls captured when the disks' state has been captured, after which the guest may write
// again.
//
// Blocks are normally discarded from the scratch (fleecing) images once they have been read, which keeps those small.
// But a repository that finds damage must read everything again, which then needs a new capture. In stop mode that
// would mean another restart, so a stop-mode backup to a repository does not discard.
func (b *guestBackup) store(ctx context.Context, captured func()) (backup.Result, error) {
	res, err := b.attempt(ctx, captured, b.location.Repository == nil || b.opts.Mode != vzdump.Stop)
	if errors.Is(err, backup.ErrDiscarded) && ctx.Err() == nil {
		b.logf("capturing the guest again, because the repository has to read it once more")
		if err := b.chooseName(ctx); err != nil {
			return res, err
		}
		return b.attempt(ctx, noop, false)
	}
	return res, err
}

// attempt locks the configuration, captures the guest and writes the backup.
func (b *guestBackup) attempt(ctx context.Context, captured func(), discard bool) (res backup.Result, err error) {
	if b.mode() != vzdump.Stop {
		if err := b.hook(ctx, "pre-stop"); err != nil {
			return res, err
		}
		// These hooks also run after a failure, because the pre-stop script may have paused a service in the guest.
		captured = sync.OnceFunc(func() {
			b.hookOrWarn(ctx, "pre-restart")
			b.hookOrWarn(ctx, "post-restart")
		})
		defer captured()
	}
	request := backup.Request{WriteOptions: b.writeOptions(b.id, b.conf.Name())}
	if request.Identity, err = b.Catalog.Identify(ctx, b.id); err != nil {
		return res, err
	}
	if err := b.lockConfig(ctx); err != nil {
		return res, err
	}
	var c *capture.Capture
	if request.Manifest, err = b.manifest(ctx); err == nil {
		storage.Phase(ctx, model.PhaseSnapshot)
		// Sharing the disks lets replication continue during the backup, which can take hours. HA does not recover a
		// guest from outdated replicas.
		err = b.Arbiters.Of(b.id).Share(ctx, func() (err error) {
			c, err = b.Capturers[b.conf.Kind()].Begin(ctx, b.captureRequest())
			return err
		})
	}
	if err != nil {
		return res, errors.Join(err, b.unlockConfig(ctx))
	}
	captured()
	reading, cancel := untilAborted(ctx, c)
	defer cancel()
	if c.Complete != nil {
		if err := c.Complete(reading); err != nil {
			return res, b.finish(ctx, c, err)
		}
	}
	request.Disks, request.Exports = c.Disks, c.Exports
	for device, e := range c.Exports {
		e.Discard = e.Discard && discard
		request.Exports[device] = e
	}
	slices.SortFunc(request.Disks, func(a, b backup.Disk) int { return strings.Compare(a.Device, b.Device) })
	if c.Tree != nil {
		request.Tree = &backup.Tree{Root: c.Tree.Root, Exclude: append(c.Tree.Exclude, b.opts.ExcludePaths...)}
	}
	if len(c.ImageSizes) > 0 {
		request.Files[backup.ContainerConfig] = vzdump.SavedConfig(withImageSizes(b.conf, c.ImageSizes), nil)
	}
	storage.Phase(ctx, model.PhaseBackup)
	b.logTarget()
	res, err = b.Engine.Backup(b.withProgressLog(withConfirm(reading, c)), b.location, request)
	if len(res.Incremental) > 0 {
		b.logf("read only the changes of %s", strings.Join(res.Incremental, ", "))
	}
	return res, b.finish(ctx, c, err)
}

// withImageSizes returns a container's configuration with the sizes that a restore needs. It creates images, and a
// subvolume's files may exceed its limit, which counts them compressed. One without a limit gets room to grow.
func withImageSizes(conf *pveconf.Guest, needed map[string]int64) *pveconf.Guest {
	conf = conf.Clone()
	for _, m := range conf.Container().Mounts {
		if size := needed[m.Key]; size > m.Size {
			if m.Size == 0 {
				size += pveconf.UnlimitedSize
			}
			props := m.Props.Set("size", units.FormatSize(size))
			_ = conf.Set(m.Key, pveconf.KeysOf(model.CT).Print(m.Key, props)) // the line stays valid
		}
	}
	return conf
}

// untilAborted returns a context that ends when the capture asks the backup to stop.
func untilAborted(ctx context.Context, c *capture.Capture) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		select {
		case <-c.Aborted:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// withConfirm returns a context that makes the target call c.Confirm before it commits the backup.
func withConfirm(ctx context.Context, c *capture.Capture) context.Context {
	if c.Confirm == nil {
		return ctx
	}
	return backup.WithConfirm(ctx, func(ctx context.Context) error {
		return state.RetryNoQuorum(ctx, confirmTimeout, func() error { return c.Confirm(ctx) })
	})
}

// finish ends the capture and unlocks the configuration. It returns the error of the backup.
func (b *guestBackup) finish(ctx context.Context, c *capture.Capture, failure error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*cleanupTimeout)
	defer cancel()
	if failure != nil && c.Check != nil {
		failure = c.Check(ctx, failure)
	}
	err := b.Arbiters.Of(b.id).Unshare(ctx, func() error { return c.End(ctx, failure == nil) })
	if err == nil {
		err = b.unlockConfig(ctx)
	}
	if err != nil && !errors.Is(err, model.ErrNotFound) { // HA may have recovered the guest on another node
		b.logf("WARN: the guest stays locked until the node has cleaned up: %v", err)
	}
	return failure
}

// lockConfig sets the backup lock in the configuration, and reads the version that the backup will contain.
func (b *guestBackup) lockConfig(ctx context.Context) error {
	conf, err := b.Disks.LockForBackup(ctx, b.id)
	if err == nil {
		b.conf = conf
	}
	return err
}

func (b *guestBackup) unlockConfig(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	return b.Disks.UnlockAfterBackup(ctx, b.id)
}

func (b *guestBackup) captureRequest() capture.Request {
	r := capture.Request{
		ID: b.id, Config: b.conf, Fleecing: b.opts.Fleecing, Pause: b.opts.Mode == vzdump.Suspend, Logf: b.logf,
	}
	container := b.conf.Kind() == model.CT
	hasSubvolume := slices.ContainsFunc(b.conf.BackupDisks(), func(d pveconf.BackupDisk) bool {
		return pveconf.IsSubvolume(d.Volume)
	})
	if b.location.Repository == nil || hasSubvolume {
		r.Tree = container
		return r
	}
	r.Track = b.opts.Storage
	if container && b.opts.CustomExcludes() {
		b.logf("NOTE: exclude-path has no effect, because a repository stores a container's volumes as images")
	}
	return r
}

// manifest describes the backup without its disks, and logs which of them it contains.
func (b *guestBackup) manifest(ctx context.Context) (backup.Manifest, error) {
	m := backup.Manifest{Type: backup.VM, VMID: b.id, Time: b.time}
	configFile, firewallFile := backup.VMConfig, backup.VMFirewall
	if b.conf.Kind() == model.CT {
		m.Type, configFile, firewallFile = backup.Container, backup.ContainerConfig, backup.ContainerFirewall
	}
	set, err := b.Storages.Cached()
	if err != nil {
		return m, err
	}
	formats := map[string]string{}
	for _, d := range b.conf.BackupOmissions() {
		b.logf("excluding %s", d)
	}
	for _, d := range b.conf.BackupDisks() {
		b.logf("including %s", d)
		if _, isVolume := state.VolumeStorage(d.Volume); isVolume {
			format, err := set.Lookup(ctx, d.Volume)
			if err != nil {
				return m, fmt.Errorf("%s: %w", d.Key, err)
			}
			formats[d.Key] = string(format)
		}
	}
	m.Files = map[string][]byte{configFile: vzdump.SavedConfig(b.conf, formats)}
	// the cluster settings that refer to the guest, which a restore can create again
	references, err := b.References(b.id)
	if err != nil {
		b.logf("WARN: the backup may lack the guest's port forwards, HA settings, pool or jobs: %v", err)
	}
	if references != nil {
		m.Files[backup.References] = references
	}
	firewall, err := state.Read(ctx, b.Store, state.GuestFirewallKey(b.id))
	if len(firewall.Value) > 0 {
		m.Files[firewallFile] = firewall.Value
	}
	return m, err
}
