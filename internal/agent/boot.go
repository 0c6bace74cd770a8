package agent

import (
	"cmp"
	"context"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
)

// startOnBoot starts this node's guests with onboot 1 once after each boot of the machine, as soon as there is a
// quorum, in the order of their lines startup. HA resources are the worker's.
func (o *operations) startOnBoot(ctx context.Context) {
	mark := filepath.Join(o.paths.Run, "booted") // a boot empties the directory
	if _, err := os.Stat(mark); err == nil {
		return
	}
	all, err := o.resources.known()
	for !o.quorate() || err != nil { // without its file HA resources would look like any guest
		if sleep(ctx, time.Second); ctx.Err() != nil {
			return
		}
		all, err = o.resources.known()
	}
	startInOrder(ctx, bootOrder(o.files.list(), o.node, statesOf(all)), o.startAtBoot)
	if ctx.Err() != nil {
		return // the next agent goes on
	}
	if err := sys.WriteFile(mark, []byte(o.boot+"\n")); err != nil {
		o.log.Warn("start at boot not noted", "err", err)
	}
}

// bootOrder lists a node's guests that start at its boot: by order, those without one last, and then by number.
func bootOrder(files []guestFile, node string, managed map[model.VMID]pveconf.HAState) []guestFile {
	var out []guestFile
	for _, f := range files {
		if _, ha := managed[f.id]; f.node == node && !ha && f.conf.OnBoot() && !f.conf.Template() {
			out = append(out, f)
		}
	}
	slices.SortFunc(out, func(a, b guestFile) int {
		return cmp.Or(cmp.Compare(startRank(a.conf), startRank(b.conf)), cmp.Compare(a.id, b.id))
	})
	return out
}

// startRank is a guest's place in the order in which guests start; they end the other way round.
func startRank(conf *pveconf.Guest) int64 {
	if s, ok := conf.Startup(); ok && s.Order >= 0 {
		return s.Order
	}
	return math.MaxInt64
}

// startInOrder starts guests of one order at the same time, but for those that say how long the next one waits for them. start returns when
// the guest runs, or does not start.
func startInOrder(ctx context.Context, files []guestFile, start func(context.Context, model.VMID)) {
	var under sync.WaitGroup
	defer under.Wait()
	for i, f := range files {
		if i > 0 && startRank(files[i-1].conf) != startRank(f.conf) {
			under.Wait()
		}
		if ctx.Err() != nil {
			return
		}
		s, _ := f.conf.Startup()
		if s.UpSeconds <= 0 {
			under.Go(func() { start(ctx, f.id) })
			continue
		}
		start(ctx, f.id)
		if i < len(files)-1 {
			sleep(ctx, time.Duration(s.UpSeconds)*time.Second)
		}
	}
}

// startAtBoot returns when the guest runs, or does not start.
func (o *operations) startAtBoot(ctx context.Context, id model.VMID) {
	if o.procs.get(id) != nil {
		return
	}
	upid, err := o.tasks.start(ctx, "qmstart", id, "start at boot", func(ctx context.Context, t *task.Task) error {
		return o.starter.start(ctx, startRequest{id: id, log: t.Logf})
	})
	if err == nil {
		err = o.tasks.list.Wait(ctx, upid)
	}
	if err != nil && ctx.Err() == nil {
		o.log.Warn("guest not started at boot", "vmid", id, "err", err)
	}
}

// endPatience is how long a guest has to shut down when its node ends, if its line startup does not say, as in Proxmox VE.
const endPatience = 3 * time.Minute

// stopAtEnd ends a guest because its node does: by a shutdown and, when that takes too long, hard.
func (o *operations) stopAtEnd(ctx context.Context, id model.VMID, p *process, logf func(string, ...any)) error {
	o.hooks.stopping(ctx, id, logf)
	if err := p.stop(ctx, ha.Stop{VMID: id, Timeout: o.patienceFor(id, 0, endPatience)}, logf); err != nil {
		return err
	}
	return p.waitCleaned(ctx)
}

// rank is startRank of a guest of this node; one without a file goes first when guests end.
func (o *operations) rank(id model.VMID) int64 {
	f, err := o.files.own(id)
	if err != nil {
		return math.MaxInt64
	}
	return startRank(f.conf)
}
