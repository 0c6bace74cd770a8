package guest

import (
	"fmt"
	"log/slog"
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

// guestsWeight is the share of the processors that all guests have together, beside the 100 of systemd's slices: the agent renews the
// lease and the storage's programs serve the guests, so both go first when everybody wants to run. See also packaging/systemd.
const guestsWeight = 20

// MemoryDeps are the dependencies of [Memory].
type MemoryDeps struct {
	Node      string
	Paths     nodeconfig.Paths
	Log       *slog.Logger
	Mirror    *storecache.Mirror
	Processes *Table
	Total     func() (total, available int64, err error)
	// FreePages is the number of huge pages of that many bytes that are reserved and free.
	FreePages func(size int64) (int64, error)
	KSM       sys.KSM
}

// Memory lets guests have this node's memory.
type Memory struct {
	MemoryDeps

	mu     sync.Mutex
	coming map[model.VMID]int64 // admitted, and perhaps not among the processes yet; guarded by mu
	merged corememory.Merging   // this and the next: of the goroutine that measures
	looked bool                 // whether the kernel merged before this agent was there
}

// NewMemory returns a new [Memory]. It starts nothing.
func NewMemory(d MemoryDeps) *Memory {
	return &Memory{MemoryDeps: d, coming: map[model.VMID]int64{}}
}

// Admit says why a guest must not have so much memory here, beside those that run, or keeps it for the guest until release is called, by when
// its process must be among procs. It is for a start, for a guest that arrives, and for memory that is plugged in: need is all that
// the guest will have then. HA places guests by the same numbers.
func (n *Memory) Admit(id model.VMID, needMiB int64) (release func(), err error) {
	total, _, err := n.Total()
	if err != nil {
		return nil, err
	}
	snap := n.Mirror.Snapshot()
	policy, err := state.PolicyIn(snap)
	if err != nil { // HA keeps to what was said before; here the default is good enough, and a guest can be started
		policy.Memory = place.DefaultMemory()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	configured := n.configuredLocked(snap, id)
	if !policy.Memory.Allows(total>>20, configured, needMiB) {
		return nil, model.Errorf(model.ErrUnavailable, "%s; stop or migrate another guest, or raise memory-overcommit (see `sauh ha options --help`)",
			policy.Memory.Refusal(n.Node, total>>20, configured, needMiB))
	}
	n.coming[id] = needMiB
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.coming, id)
	}, nil
}

// CheckFree says why the memory that a running guest brings along, inUse bytes of it or all if that is 0, has no place here at the moment.
func (n *Memory) CheckFree(memoryMiB, hugePagesMiB, inUse int64) error {
	if hugePagesMiB > 0 {
		free, err := n.FreePages(hugePagesMiB << 20)
		if need := memoryMiB / hugePagesMiB; err == nil && free < need {
			err = fmt.Errorf("it has %d free huge pages of %d MiB, but the guest needs %d; reserve more in /sys/kernel/mm/hugepages", free, hugePagesMiB, need)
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

// configuredLocked is the memory that all guests but one may use here.
func (n *Memory) configuredLocked(snap storecache.Snapshot, but model.VMID) int64 {
	guests := map[model.VMID]int64{}
	for id, mib := range n.coming {
		guests[id] = mib
	}
	for id, p := range n.Processes.List() {
		guests[id] = max(guests[id], p.Info().MemoryMiB, n.written(snap, id))
	}
	delete(guests, but)
	sum := int64(0)
	for _, mib := range guests {
		sum += mib
	}
	return sum
}

// written is what the file of a guest of this node says, by which HA goes; 0 without one that can be read.
func (n *Memory) written(snap storecache.Snapshot, id model.VMID) int64 {
	f, ok := state.GuestOn(snap, n.Node, id)
	if !ok || f.Err != nil {
		return 0
	}
	return f.Config.MemoryMiB()
}

// SetupCgroups has all guests together take less of the processors than the node's own programs. Where cgroups have no such controllers, as in a
// container, guests are neither weighed nor bounded.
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
		err = all.Weigh(guestsWeight)
	}
	if err != nil {
		n.Log.Warn("cannot reserve CPU and memory for the node's own services", "err", err)
	}
}

// TuneKSM has the kernel merge equal pages as hard as the memory that is left asks for.
func (n *Memory) TuneKSM(r corememory.Reading) {
	if !n.looked {
		n.looked = true
		if c, err := n.KSM.Read(); err == nil && c.Active {
			n.merged.Pages = 1 // as an earlier agent told it, which is not known: the kernel is told anew
		}
	}
	next := n.merged.Next(r)
	if next == n.merged {
		return
	}
	if err := n.KSM.Set(next.Pages, next.Rest); err != nil {
		n.Log.Warn("cannot configure KSM", "err", err)
	} else {
		n.Log.Info("KSM settings changed", "pages", next.Pages, "rest", next.Rest, "available_mib", r.AvailableMiB)
	}
	n.merged = next // also if it failed: it is tried again when something else is wanted
}
