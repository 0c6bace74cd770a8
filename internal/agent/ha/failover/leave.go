package failover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Departure is a guest's configuration after it has been adapted to run on another node.
type Departure struct {
	Config *pveconf.Guest
	// LeftBehind has the configuration lines, by key, whose volumes only the old node has. It also has the guest's
	// saved memory if the guest cannot resume from it.
	LeftBehind map[string]string
	// removed has the other lines that were removed. They apply again if the guest returns without having started.
	removed map[string]string
}

// PlanDeparture returns the configuration that a guest has after a recovery, and does not modify conf. replica means
// that the guest continues from replicas, and unreplicated are the keys of the disks that it continues without.
func PlanDeparture(conf *pveconf.Guest, all []pveconf.Storage, replica bool, unreplicated []string) (Departure, error) {
	conf = conf.Clone()
	left, err := leaveBehind(conf, all, unreplicated)
	d := Departure{Config: conf, LeftBehind: left, removed: map[string]string{}}
	lock := conf.Lock()
	memory, _ := conf.Get("vmstate")
	_, local := state.VolumesOf([]pveconf.Disk{{Volume: memory}}, all)
	// Saved memory is unusable if the guest continues from replicas, which are older, or if only the old node has it.
	dropMemory := lock == disks.LockSuspended && (replica || local != "")
	if dropMemory {
		d.removed, d.LeftBehind["vmstate"] = disks.DropMemory(conf), memory
	}
	if dropMemory || replica && lock == disks.LockRollback { // a replica may lack the snapshot to roll back to
		d.removed["lock"] = lock
		conf.Delete("lock")
	}
	if ha.IsStaleLock(lock) {
		conf.Delete("lock")
	}
	return d, err
}

// DescribeLeftBehind returns the key and volume of each entry of LeftBehind.
func (d Departure) DescribeLeftBehind() (out []string) {
	for _, key := range slices.Sorted(maps.Keys(d.LeftBehind)) {
		out = append(out, fmt.Sprintf("%s (%s)", key, state.LeftVolume(d.LeftBehind[key])))
	}
	return out
}

// leaveBehind removes from conf what only the old node has: CDs, unused volumes, pending disks, and the disks whose
// keys are in unreplicated. It returns the original lines.
func leaveBehind(
	conf *pveconf.Guest, all []pveconf.Storage, unreplicated []string,
) (left map[string]string, err error) {
	left = map[string]string{}
	for _, d := range append(conf.Disks(), provision.UnusedDisks(conf)...) {
		_, local := state.VolumesOf([]pveconf.Disk{d}, all)
		value, _ := conf.Get(d.Key)
		switch {
		case local == "" || d.CloudInit():
			continue
		case d.CDROM:
			err = errors.Join(err, conf.Set(d.Key, state.EmptyDrive))
		case strings.HasPrefix(d.Key, "unused") || slices.Contains(unreplicated, d.Key):
			conf.Delete(d.Key)
		default:
			continue
		}
		left[d.Key] = value
	}
	next, pendingErr := conf.Pending()
	if pendingErr != nil {
		return left, err // the guest starts without the unreadable pending changes
	}
	taken := func(key string) bool { _, has := conf.Get(key); return has || left[key] != "" }
	for _, d := range next.Set.Disks() {
		_, local := state.VolumesOf([]pveconf.Disk{d}, all)
		attached := slices.ContainsFunc(conf.Disks(), func(has pveconf.Disk) bool { return has.Volume == d.Volume })
		if local == "" || d.CloudInit() || d.Shared || attached {
			continue
		}
		key := d.Key
		value, _ := next.Set.Get(key)
		// the disk that the pending one was to replace has the key, so record the pending one as unused
		for n := 0; !d.CDROM && taken(key); n++ {
			key, value = "unused"+strconv.Itoa(n), d.Volume
		}
		left[key] = value
		next.Set.Delete(d.Key)
	}
	conf.SetPending(next)
	return left, err
}

// MoveConfig reassigns a fenced node's guest and drops its node-local volumes. It returns store.ErrConflict if anything
// that the decision was based on has changed. The same transaction points the guest's protection record (the store's
// record of which node may run an HA-managed guest) at the new owner.
func MoveConfig(
	ctx context.Context, st store.Store, a ha.Recover, unreplicated []string, logf func(string, ...any),
) (int64, error) {
	txn := state.Comparing(a.Compares(), putProtectionRecord(a.VMID, a.To))
	d, err := reassign(ctx, st, &txn, a, unreplicated)
	if err != nil {
		return 0, err
	}
	if a.Replica != nil {
		next := a.Replica.Failover
		next.At, next.Left = time.Now().Unix(), map[string]string{}
		maps.Copy(next.Left, d.LeftBehind)
		maps.Copy(next.Left, d.removed)
		txn.Then = append(txn.Then, store.Put(model.FailoverKey(a.VMID, a.From), state.MustJSON(next)))
	}
	revision, err := st.Txn(ctx, txn)
	if err == nil {
		d.log(a, unreplicated, logf)
	}
	return revision, err
}

// HandOver is like MoveConfig, but needs no fencing: the current owner calls it to give a stopped guest on shared
// storage to another node.
func HandOver(ctx context.Context, st store.Store, a ha.Handover, logf func(string, ...any)) (int64, error) {
	txn, move := state.Comparing(a.Compares()), ha.Recover{VMID: a.VMID, Kind: a.Kind, From: a.From, To: a.To}
	d, err := reassign(ctx, st, &txn, move, nil)
	if err != nil {
		return 0, err
	}
	if memory, ok := d.LeftBehind["vmstate"]; ok {
		return 0, fmt.Errorf("the saved memory of guest %s is on local storage (%s); resume the guest first",
			a.VMID, memory)
	}
	if a.Protected {
		txn.Then = append(txn.Then, putProtectionRecord(a.VMID, a.To))
	}
	revision, err := st.Txn(ctx, txn)
	if err == nil {
		d.log(move, nil, logf)
	}
	return revision, err
}

func putProtectionRecord(id model.VMID, node string) store.Op {
	return store.Put(model.ProtectedPrefix+id.String(), state.MustJSON(model.Protected{Node: node}))
}

// reassign adds to txn the move of a guest's configuration, and the record of the volumes that it leaves behind on the
// old node.
func reassign(
	ctx context.Context, st store.Store, txn *store.Txn, a ha.Recover, unreplicated []string,
) (d Departure, err error) {
	kind := ha.GuestKind(a.Kind)
	from := kind.ConfigKey(a.From, a.VMID)
	file, err := state.ReadForMove(ctx, st, from)
	if err != nil {
		return d, err
	}
	all, err := state.ReadEffective(ctx, st, state.StorageCfgKey, pveconf.ParseStorages)
	if err != nil {
		return d, err
	}
	if conf, parseErr := pveconf.ParseKind(kind, file); parseErr == nil { // an unreadable file moves unchanged
		if d, err = PlanDeparture(conf, all, a.Replica != nil, unreplicated); err != nil {
			return d, fmt.Errorf("move guest %s: %w", a.VMID, err)
		}
		file = d.Config.Bytes()
	}
	txn.Then = append(txn.Then, store.Delete(from), store.Put(kind.ConfigKey(a.To, a.VMID), file))
	return d, state.RecordLeft(ctx, st, txn, a.VMID, a.From, d.LeftBehind)
}

func (d Departure) log(a ha.Recover, unreplicated []string, logf func(string, ...any)) {
	for _, key := range slices.Sorted(maps.Keys(d.LeftBehind)) {
		const without = "guest %s continues without %s, which is available only on node %s: %s"
		switch {
		case key == "vmstate":
			logf("WARN: guest %s will boot instead of resuming: its memory state (%s) does not match its disks or is "+
				"available only on node %s", a.VMID, d.LeftBehind[key], a.From)
		case slices.Contains(unreplicated, key):
			logf("WARN: "+without, a.VMID, key, a.From, d.LeftBehind[key])
		default:
			logf("NOTE: "+without, a.VMID, key, a.From, d.LeftBehind[key])
		}
	}
}
