package guest

import (
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	corememory "sauh.dev/sauh/internal/core/memory"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/host/sys"
)

// guestsWeight is the CPU weight of all guests together, compared with 100 for systemd's slices. The agent (the
// per-node daemon) renews the node's HA lease and the storage daemons serve the guests, so both take precedence under
// contention. See also packaging/systemd.
const guestsWeight = 20

// MemoryDeps are the dependencies of [Memory].
type MemoryDeps struct {
	Node      string
	Paths     nodeconfig.Paths
	Log       *slog.Logger
	Cache     *storecache.Cache
	Processes *Table
	Total     func() (total, available int64, err error)
	// FreePages returns the number of reserved, free huge pages of the given size in bytes.
	FreePages func(size int64) (int64, error)
	KSM       sys.KSM
}

// Memory admits guests to this node's memory, and tunes KSM.
type Memory struct {
	MemoryDeps

	mu       sync.Mutex
	reserved map[model.VMID]int64 // admitted guests that may not be in the process table yet; guarded by mu
	ksm      corememory.KSM       // used only by TuneKSM, like ksmRead
	ksmRead  bool                 // set once the KSM state from before the agent's start has been read
}

// NewMemory returns a new [Memory].
func NewMemory(d MemoryDeps) *Memory {
	return &Memory{MemoryDeps: d, reserved: map[model.VMID]int64{}}
}

// Admit reserves memory for a guest, or returns an error if it does not fit next to the running guests. The guest's
// process must be in the table before release is called. Starts, incoming migrations and memory hotplug use it; needMiB
// is the guest's total afterwards. HA placement uses the same numbers.
func (n *Memory) Admit(id model.VMID, needMiB int64) (release func(), err error) {
	total, _, err := n.Total()
	if err != nil {
		return nil, err
	}
	snap := n.Cache.Snapshot()
	policy, err := state.PolicyIn(snap)
	if err != nil { // HA keeps the last valid policy; here the default suffices, and lets guests start
		policy.Memory = place.DefaultMemory()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	configured := n.configuredLocked(snap, id)
	if !policy.Memory.Allows(total>>20, configured, needMiB) {
		return nil, model.Errorf(model.ErrUnavailable,
			"%s; stop or migrate another guest, or raise memory-overcommit (see `sauh ha options --help`)",
			policy.Memory.Refusal(n.Node, total>>20, configured, needMiB))
	}
	n.reserved[id] = needMiB
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.reserved, id)
	}, nil
}

// CheckFree returns an error if this node currently lacks the free memory for a guest. inUse is the number of bytes
// that the guest uses, or 0 to assume all of its memory.
func (n *Memory) CheckFree(memoryMiB, hugePagesMiB, inUse int64) error {
	if hugePagesMiB > 0 {
		free, err := n.FreePages(hugePagesMiB << 20)
		if need := memoryMiB / hugePagesMiB; err == nil && free < need {
			err = fmt.Errorf(
				"it has %d free huge pages of %d MiB, but the guest needs %d; reserve more in /sys/kernel/mm/hugepages",
				free, hugePagesMiB, need,
			)
		}
		return err
	}
	_, available, err := n.Total()
	if err != nil {
		return err
	}
	need := memoryMiB
	if inUse > 0 {
		need = min(need, inUse>>20)
	}
	if available>>20 < need {
		return fmt.Errorf("it has %d MiB of free memory, but the guest uses %d MiB", available>>20, need)
	}
	return nil
}

// configuredLocked returns the memory in MiB that this node's guests may use, not counting except.
func (n *Memory) configuredLocked(snap storecache.Snapshot, except model.VMID) int64 {
	guests := map[model.VMID]int64{}
	maps.Copy(guests, n.reserved)
	for id, p := range n.Processes.List() {
		guests[id] = max(guests[id], p.Info().MemoryMiB, n.configuredMiB(snap, id))
	}
	delete(guests, except)
	sum := int64(0)
	for _, mib := range guests {
		sum += mib
	}
	return sum
}

// configuredMiB returns the memory in a local guest's configuration, which is what HA counts. It returns 0 if the
// configuration is missing or invalid.
func (n *Memory) configuredMiB(snap storecache.Snapshot, id model.VMID) int64 {
	f, ok := state.GuestOn(snap, n.Node, id)
	if !ok || f.Err != nil {
		return 0
	}
	return f.Config.MemoryMiB()
}

// SetupCgroups gives all guests together a lower CPU weight than the node's own services. Where the controllers are
// unavailable, as in a container, guests have neither weights nor limits.
func (n *Memory) SetupCgroups() {
	guests := sys.Cgroup(n.Paths.GuestsCgroup())
	all := sys.Cgroup(filepath.Dir(string(guests)))
	err := guests.Create()
	for _, group := range []sys.Cgroup{sys.Cgroup(n.Paths.CgroupRoot), all, guests} {
		if err == nil {
			err = group.Enable("cpu", "memory")
		}
	}
	if err == nil {
		err = all.SetCPUWeight(guestsWeight)
	}
	if err != nil {
		n.Log.Warn("cannot reserve CPU and memory for the node's own services", "err", err)
	}
}

// TuneKSM adapts the KSM scan rate to the available memory.
func (n *Memory) TuneKSM(r corememory.Reading) {
	if !n.ksmRead {
		n.ksmRead = true
		if c, err := n.KSM.Read(); err == nil && c.Active {
			n.ksm.Pages = 1 // the value set before the agent's start is unknown, so force an update
		}
	}
	next := n.ksm.Next(r)
	if next == n.ksm {
		return
	}
	if err := n.KSM.Set(next.Pages, next.Sleep); err != nil {
		n.Log.Warn("cannot configure KSM", "err", err)
	} else {
		n.Log.Info("KSM settings changed", "pages", next.Pages, "rest", next.Sleep, "available_mib", r.AvailableMiB)
	}
	n.ksm = next // even after an error, which is retried only when the wanted settings change
}
