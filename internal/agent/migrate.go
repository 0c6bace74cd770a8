package agent

import (
	"context"
	"errors"
	"slices"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/agent/history"
	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/move"
	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp"
)

// moving is what both sides of a migration on this node share.
type moving struct {
	node     string
	dir      string // notes and QEMU's sockets
	st       store.Store
	procs    *procs
	storages *storages
	host     *hostInfo
	runtime  *vmRuntime
	claims   *move.Claims
	// leftovers are the volumes of guests that move with their disks.
	leftovers *leftovers
}

// moveQEMU lends a process to the migration.
type moveQEMU struct {
	*proc
	conn *qmp.Conn
}

// QMP implements move.QEMU.
func (q moveQEMU) QMP() *qmp.Conn { return q.conn }

// Destroy implements move.QEMU. What ends here must not take the processors from what goes on: the memory of a guest takes a while to be given back.
func (q moveQEMU) Destroy(ctx context.Context) error {
	_ = q.SetPrecedence(qemu.Last) // it ends all the same
	if err := q.Kill(ctx); err != nil {
		return err
	}
	if err := q.entry.waitCleaned(ctx); err != nil {
		return err
	}
	return q.DropKeys(ctx)
}

// deps is what both sides of a migration on this node need.
func (m *moving) deps(log func(model.VMID, string)) move.Deps {
	return move.Deps{
		Node: m.node, Store: m.st, Notes: move.DirNotes{Dir: m.dir}, Claims: m.claims, Config: migrate.Defaults(),
		Log: log, Find: m.find,
	}
}

func (m *moving) find(ctx context.Context, id model.VMID) (move.QEMU, error) {
	if err := m.procs.unadopted(id); err != nil {
		return nil, err
	}
	p := vmOf(m.procs.get(id))
	if p == nil {
		return nil, model.Errorf(model.ErrNotFound, "guest %s does not run on %s", id, m.node)
	}
	conn, err := p.Process.QMP(ctx)
	if err != nil {
		return nil, err
	}
	return moveQEMU{p, conn}, nil
}

// departuresDeps are the dependencies of [departures].
type departuresDeps struct {
	*moving
	files   guestFiles
	roster  roster
	quorate func() bool
	mirror  *mirror.Mirror
	live    observer
	tasks   guestTasks
	peers   *peers
	// lanes order those that HA or a drain sends.
	lanes *lanes
	// copies knows which nodes have copies of guests' disks.
	copies  *replication
	history *history.Book
	// allowed says why a person may not move a guest.
	allowed func(node string, id model.VMID) error
}

// departures are the migrations of this node's guests to others.
type departures struct{ departuresDeps }

// newDepartures returns a new [departures]. It starts nothing.
func newDepartures(d departuresDeps) *departures {
	return &departures{departuresDeps: d}
}

// movePeer is a target's agent, seen from here.
type movePeer struct {
	peers *peers
	node  string
}

// Prepare implements move.Peer.
func (p movePeer) Prepare(ctx context.Context, r move.PrepareRequest) (move.PrepareAnswer, error) {
	return callPeer[move.PrepareAnswer](ctx, p.peers, p.node, "migrate/prepare", r)
}

// Abort implements move.Peer.
func (p movePeer) Abort(ctx context.Context, r move.AbortRequest) error {
	_, err := callPeer[struct{}](ctx, p.peers, p.node, "migrate/abort", r)
	return err
}

// Confirm implements move.Peer.
func (p movePeer) Confirm(ctx context.Context, r move.ConfirmRequest) error {
	_, err := callPeer[struct{}](ctx, p.peers, p.node, "migrate/confirm", r)
	return err
}

// Busy implements move.Peer.
func (p movePeer) Busy(ctx context.Context, r move.BusyRequest) (bool, error) {
	return callPeer[bool](ctx, p.peers, p.node, "migrate/busy", r)
}

// Migrate implements api.Guests.
func (d *departures) Migrate(ctx context.Context, id model.VMID, r api.MigrateRequest) (string, error) {
	if err := d.allowed(d.node, id); err != nil {
		return "", err
	}
	if err := d.open(r.Target); err != nil {
		return "", err
	}
	return d.migrate(ctx, id, r, func(context.Context, *task.Task) error { return nil })
}

// open refuses a node to which nobody is to bring guests.
func (d *departures) open(target string) error {
	asked, err := mirror.Get[ha.NodeRequest](d.mirror.Snapshot(), model.HARequestPrefix+target)
	if err == nil && asked.Value.Maintenance {
		return model.Errorf(model.ErrBusy, "node %s is in maintenance and takes no guests: choose another one, or run `sauh ha maintenance off %s`", target, target)
	}
	return nil
}

// migrate begins a migration; its task runs first with the guest's lock, and ends the migration with an error.
func (d *departures) migrate(ctx context.Context, id model.VMID, r api.MigrateRequest, first func(context.Context, *task.Task) error) (string, error) {
	target := r.Target
	f, err := d.files.readable(id)
	if err != nil {
		return "", err
	}
	if !d.quorate() {
		return "", writeError("guest "+id.String(), store.ErrNoQuorum)
	}
	if target == d.node {
		return "", model.Invalidf("target", "guest %s is on %s already", id, target)
	}
	to, err := d.roster.node(target)
	if err != nil {
		return "", model.Invalidf("target", "%v", err)
	}
	if err := d.procs.unadopted(id); err != nil {
		return "", err
	}
	if lock := f.conf.Lock(); lock != "" && lock != disks.LockSuspended {
		return "", model.Errorf(model.ErrBusy, "VM is locked (%s)", lock)
	}
	p := vmOf(d.procs.get(id))
	if p != nil && !r.Online {
		return "", model.Invalidf("online", "can't migrate running VM without --online")
	}
	if p != nil && p.Moving() != nil {
		return "", model.Errorf(model.ErrBusy, "%s of guest %s is on its way to another storage: wait until it is there", p.Moving().To.ID, id)
	}
	set, err := d.storages.known()
	if err != nil {
		return "", err
	}
	along, err := d.disksAlong(ctx, f, p, set, r.TargetStorage)
	if err != nil {
		return "", err
	}
	if err := d.online(target); err != nil {
		return "", err
	}
	how, instead, err := d.config(r, f, p, to, along)
	if err != nil {
		return "", err
	}
	check, err := d.checkRequest(ctx, f, p)
	if err != nil {
		return "", err
	}
	check.Stream, check.Disks = how.Stream, along
	if err := d.askTarget(ctx, target, check); err != nil {
		return "", err
	}
	return d.tasks.start(ctx, "qmigrate", id, "migration to "+target, func(ctx context.Context, t *task.Task) error {
		if err := first(ctx, t); err != nil {
			return err
		}
		f, err := d.stillAlong(ctx, f, p, r.TargetStorage, along)
		switch {
		case err != nil:
		case p == nil && len(along) > 0:
			err = d.migrateStopped(ctx, f, target, how, along, t)
		case p == nil:
			err = d.migrateOffline(ctx, id, target, t)
		default:
			if instead != "" {
				t.Logf("%s", instead)
			}
			err = d.migrateOnline(ctx, f, p, target, how, check, t)
		}
		if err == nil {
			d.handHistory(ctx, id, target, t.Logf)
		}
		return err
	})
}

// disksAlong are the disks that only this node has and that move with the guest; see travelling. Unused volumes keep no guest waiting whose other disks stay where they are.
func (d *departures) disksAlong(ctx context.Context, f guestFile, p *proc, set storageSet, to string) ([]move.Disk, error) {
	all, tpm := append(withWaiting(f.conf), keptDisks(f.conf)...), false
	if p != nil {
		all = append(all, disksOf(p.Spec())...)
		tpm = slices.ContainsFunc(p.Spec().Disks, func(d qemu.Disk) bool { return d.TPM != "" })
	}
	if err := cdStays(f.id, all, set); err != nil {
		return nil, err
	}
	local := set.localReason(all)
	switch {
	case local == "" && to != "":
		return nil, model.Invalidf("targetstorage", "all disks of guest %s are on shared storages, where they stay: leave it out", f.id)
	case local == "" && !tpm:
		return nil, nil
	}
	var along []move.Disk
	var err error
	if p == nil {
		along, err = resting(f.id, f.conf, set, to)
	} else {
		along, err = travelling(ctx, f.conf, p.Spec(), set, to)
	}
	for _, x := range along { // whoever clears up after the move deletes it here
		if user := d.storages.userOf(x.Volume, f.id); user != "" {
			return nil, model.Errorf(model.ErrBusy, "guest %s cannot take %s along: it is %s as well, so take it out of one of the two first", f.id, x.Volume, user)
		}
	}
	return along, err
}

// stillAlong returns a guest's file as it is now that its lock is held: somebody may have made a snapshot since f was read. It refuses to go on with along if the guest's disks are
// others by now.
func (d *departures) stillAlong(ctx context.Context, f guestFile, p *proc, to string, along []move.Disk) (guestFile, error) {
	conf, err := diskFiles{d.node, d.st}.Read(ctx, f.id)
	if err != nil {
		return f, err
	}
	f.conf = conf
	set, err := d.storages.known()
	if err != nil {
		return f, err
	}
	now, err := d.disksAlong(ctx, f, p, set, to)
	if err == nil && !slices.Equal(now, along) {
		err = model.Errorf(model.ErrBusy, "the disks of guest %s were changed at this moment: try again", f.id)
	}
	return f, err
}

// config is how the guest is moved to a node, with the disks along, by the process p or, if that is nil, while it is off; instead is moveConfig's.
// What cannot be read in datacenter.cfg is said rather than passed over: it may ask for more than is usual.
func (d *departures) config(r api.MigrateRequest, f guestFile, p *proc, to model.Node, along []move.Disk) (how migrate.Config, instead string, err error) {
	dc, _, err := decodeKept(d.mirror.Snapshot(), datacenterKey, pveconf.ParseDatacenter)
	if err != nil {
		return migrate.Config{}, "", err
	}
	wanted, err := dc.Migration()
	if err != nil {
		return migrate.Config{}, "", inFile(datacenterKey, err)
	}
	if p == nil { // its memory does not move
		return moveConfig(r, f.conf, wanted, false, nil)
	}
	old := qemu.SupportsPostcopy(d.host.qemuVersion())
	if old == nil && to.QEMU != "" { // a node without one says so itself when it is asked
		old = qemu.SupportsPostcopy(to.QEMU)
	}
	return moveConfig(r, f.conf, wanted, len(move.Written(along)) > 0, old)
}

func (d *departures) migrateOnline(ctx context.Context, f guestFile, p *proc, target string, how migrate.Config, check checkRequest, t *task.Task) error {
	id := f.id
	// It arrives with the devices that it has at this moment.
	if err := p.Look(ctx); err != nil {
		return err
	}
	check.Machine = mustJSON(p.Spec())
	deps := d.deps(func(_ model.VMID, line string) { t.Logf("%s", line) })
	deps.Config = how
	if share := d.lanes.shareMiB() << 20; share > 0 && (how.Bandwidth == 0 || share < how.Bandwidth) {
		deps.Config.Bandwidth = share
	}
	var free func()
	check.Disks, free = d.bringCopies(ctx, f, p, target, check.Disks, t)
	defer free()
	set, err := d.storages.known()
	if err != nil {
		return err
	}
	content, err := d.runtime.readMedia(ctx, id, check.Disks, set)
	if err != nil {
		return err
	}
	if err := d.leave(id, check.Disks, false); err != nil {
		return err
	}
	err = move.Source(ctx, move.SourceDeps{
		Deps:     deps,
		Peer:     movePeer{d.peers, target},
		Stopping: t.Stopping(),
		Check:    func(ctx context.Context, _ move.Request) error { return d.askTarget(ctx, target, check) },
		Send: func(ctx context.Context, x move.Disk) (string, error) {
			return d.hand(ctx, id, target, x, deps.Config.Bandwidth, t)
		},
		Progress: t.Progress,
	}, move.Request{VMID: id, Target: target, Task: t.UPID(), Machine: check.Machine, Disks: check.Disks, Content: content})
	if err != nil && slices.ContainsFunc(check.Disks, func(x move.Disk) bool { return x.Since != "" }) {
		forgetWrites(ctx, p, check.Disks, t.Logf)
	}
	if err == nil {
		if left := d.leave(id, check.Disks, true); left != nil {
			t.Logf("WARN: unused volumes stay here as well: %v", left)
		}
	}
	if !errors.Is(err, move.ErrAbandoned) {
		if left := d.leftovers.clear(ctx, id, t.Logf); left != nil {
			t.Logf("NOTE: %v; it is tried again", left)
		}
	}
	if err == nil {
		d.handOver(ctx, id, p, target, t.Logf)
	}
	return err
}

// migrateOffline moves the file of a guest that does not run.
func (d *departures) migrateOffline(ctx context.Context, id model.VMID, target string, t *task.Task) error {
	if err := d.moveFile(ctx, id, target, 0, nil); err != nil {
		return err
	}
	t.Logf("guest %s does not run: its file is now %s's", id, target)
	return nil
}

// moveFile gives a guest that does not run to another node. intent is the revision of the one that announces it, 0 for none, and volumes are the
// new names of those that came along.
func (d *departures) moveFile(ctx context.Context, id model.VMID, target string, intent int64, volumes map[string]string) error {
	if d.procs.get(id) != nil {
		return model.Errorf(model.ErrBusy, "guest %s was started meanwhile: move it with --online", id)
	}
	o, err := readOwnership(ctx, d.st, d.storages, model.VM, id, d.node)
	if err != nil {
		return err
	}
	node, err := d.st.Get(ctx, model.NodePrefix+target, store.Linearizable)
	if err != nil {
		return writeError("migrate guest "+id.String(), err)
	}
	to, protected := model.GuestConfigKey(target, id), model.ProtectedPrefix+id.String()
	txn := store.Txn{
		If: []store.Cond{
			{Key: o.conf.Key, Revision: o.conf.ModRevision},
			{Key: to},
			{Key: model.IntentPrefix + id.String(), Revision: intent},
			{Key: protected, Revision: o.protected.Revision},
			{Key: model.NodePrefix + target, Revision: node.ModRevision},
		},
		Then: []store.Op{store.Delete(o.conf.Key), store.Put(to, pveconf.RenameVolumes(o.conf.Value, volumes))},
	}
	if intent != 0 {
		txn.Then = append(txn.Then, store.Delete(model.IntentPrefix+id.String()))
	}
	if o.protected.Revision != 0 {
		txn.Then = append(txn.Then, store.Put(protected, mustJSON(model.Protected{Node: target})))
	}
	if _, err := d.st.Txn(ctx, txn); err != nil {
		return writeError("migrate guest "+id.String(), err)
	}
	return nil
}

// checkRequest asks a target whether it can take a guest.
type checkRequest struct {
	VMID    model.VMID     `json:"vmid"`
	Config  []byte         `json:"config"`
	Running bool           `json:"running"`
	Machine []byte         `json:"machine,omitempty"` // the running QEMU's own qemu.Spec, in JSON
	Accel   string         `json:"accel,omitempty"`   // of the running QEMU
	QEMU    string         `json:"qemu,omitempty"`    // the source's version
	CPU     []string       `json:"cpu,omitempty"`     // what the guest's processors have of cpu.Features
	Stream  migrate.Stream `json:"stream"`
	Disks   []move.Disk    `json:"disks,omitempty"` // that come along
	// InUse is what the guest's process has of the source's memory and swap space, in bytes; 0 if that is not known. Huge pages do not count.
	InUse int64 `json:"in_use,omitempty"`
}

func (d *departures) checkRequest(ctx context.Context, f guestFile, p *proc) (r checkRequest, err error) {
	r = checkRequest{VMID: f.id, Config: f.raw}
	if p != nil {
		s := p.Spec()
		r.Running, r.Machine, r.Accel, r.QEMU = true, mustJSON(s), s.Accel, d.host.qemuVersion()
		resident, merr := sys.ProcessMemory(p.PID())
		swapped, serr := sys.ProcessSwap(p.PID())
		if merr == nil && serr == nil { // else the target counts all that the guest may use
			r.InUse = resident + swapped
		}
		r.CPU, err = p.CPUFeatures(ctx)
	}
	return r, err
}

func (d *departures) online(target string) error {
	if !d.live.Online(target) {
		return model.Errorf(model.ErrUnavailable, "node %s is not online: choose one that `sauh cluster status` shows online", target)
	}
	return nil
}

// askTarget has the target check, and refuses one that is not there.
func (d *departures) askTarget(ctx context.Context, target string, r checkRequest) error {
	if err := d.online(target); err != nil {
		return err
	}
	if r.Running {
		if err := qemu.SupportsMigration(r.Accel, r.QEMU); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, storageDeadline)
	defer cancel()
	_, err := callPeer[struct{}](ctx, d.peers, target, "migrate/check", r)
	return err
}
