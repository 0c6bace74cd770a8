//go:build lab && measure

package labtest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
)

// The guests of a full node are HA-managed VMs that halt at their boot sector.
const (
	fullNodeGuests, fullNodeMemoryMiB = 30, 128
	haltingDisk                       = "/srv/nas/halt.raw"
	// fullNodeBootTime lets all of them run their firmware on two cores.
	fullNodeBootTime = 4 * time.Second
)

// A drain and a recovery of a full node are compared with bare QEMU, which migrates or starts as many guests.
func TestMeasureEmptyingAFullNode(t *testing.T) {
	exclusive(t)
	r := open(t)
	r.UseBMCs()
	st := r.Cluster("n1")
	node := r.otherThan(st.Manager, st.Leader)
	other, sh := r.otherThan(node), r.openShell(node)
	sh.run("%s >%s && truncate -s 1G %[2]s", printBootSector, haltingDisk)
	bareStart, bareDrain := r.startAndMigrateBare(sh, node, other)

	for i := range model.VMID(fullNodeGuests) {
		upid := testutil.Value(r.API(node).CreateGuest(r.ctx(waitTimeout), node, api.CreateGuestRequest{
			VMID: 100 + i, Start: true, HAManaged: true, Params: map[string]string{
				"memory": fmt.Sprint(fullNodeMemoryMiB), "net0": "virtio,bridge=vmbr0", "boot": "order=virtio0",
				"virtio0": "nas:0,format=raw,import-from=" + haltingDisk,
			},
		}))(t)
		r.await(func(context.Context) (string, error) { return upid, nil })
	}
	r.awaitFullNode(node)
	begin := time.Now()
	sh.run("sauh node drain %s", node)
	figure.Time("full node/drain", time.Since(begin)).Against(figure.MS(bareDrain)).Report(t)

	r.Must(other, "ha maintenance off "+node)
	r.awaitFullNode(node)
	cut := r.PowerOff(node)
	fenced := r.MustBeFencedByBMC(node, "redfish", cut)
	r.awaitGuests(other, func(g model.Guest) bool { return g.Node != node && g.QMPStatus == "running" })
	figure.Time("full node/recovery", time.Since(fenced)).Against(figure.MS(bareStart)).Report(t)
}

// awaitGuests waits until all guests of the full node meet a condition, as the asked node sees them.
func (r *testLab) awaitGuests(asked string, ok func(model.Guest) bool) {
	r.Eventually("all guests have arrived", waitTimeout, func() error {
		all, err := r.API(asked).Guests(r.ctx(waitTimeout))
		if all = slices.DeleteFunc(all, func(g model.Guest) bool { return !ok(g) }); len(all) < fullNodeGuests {
			return errors.Join(err, fmt.Errorf("only %d have", len(all)))
		}
		return nil
	})
}

func (r *testLab) awaitFullNode(node string) {
	r.awaitGuests(node, func(g model.Guest) bool { return g.Node == node && g.QMPStatus == "running" })
	for i := range model.VMID(fullNodeGuests) {
		r.Guest(100 + i).AwaitHA()
	}
	r.waitOut(settleTime)
}

// startAndMigrateBare starts bare QEMUs all at once, and then migrates three at a time, as a drain does, but without
// encryption. It returns both times, and leaves no QEMU running.
func (r *testLab) startAndMigrateBare(sh *nodeShell, from, to string) (start, drain time.Duration) {
	const parallel, firstPort = 3, 40000
	accel, queue, starts := r.accel(), make(chan int, fullNodeGuests), ""
	name := func(i int) string { return fmt.Sprint("bare", i) }
	disk := func(i int) string { return "/srv/nas/" + name(i) + ",format=raw" }
	for i := range fullNodeGuests {
		sh.run("cp %s /srv/nas/%s", haltingDisk, name(i))
		starts += bareVM{name: name(i)}.startLine(accel, fullNodeMemoryMiB, disk(i), "& ")
		queue <- i
	}
	close(queue)
	begin := time.Now()
	sh.run("%s wait", starts)
	start = time.Since(begin)
	r.waitOut(fullNodeBootTime)

	migrate := func(i int, source, target bareVM) error {
		uri := fmt.Sprintf("tcp:%s:%d", lab.ClusterAddress(slices.Index(r.names, to)+1), firstPort+i)
		if err := target.sh.try("%s",
			target.startLine(accel, fullNodeMemoryMiB, disk(i), "-incoming "+uri)); err != nil {
			return err
		}
		c, err := source.monitor()
		if err != nil {
			return err
		}
		defer c.Close()
		ctx := r.ctx(waitTimeout)
		events := c.Subscribe(ctx)
		err = errors.Join(
			c.Execute(ctx, "migrate-set-capabilities",
				map[string]any{"capabilities": []any{map[string]any{"capability": "events", "state": true}}}, nil),
			c.Execute(ctx, "migrate-set-parameters", map[string]int{"max-bandwidth": 0}, nil),
			c.Execute(ctx, "migrate", map[string]string{"uri": uri}, nil))
		if err != nil {
			return err
		}
		return errors.Join(awaitCompletion(events), source.stop())
	}
	var shells [parallel][2]*nodeShell
	for i := range shells {
		shells[i] = [2]*nodeShell{r.openShell(from), r.openShell(to)}
		shells[i][0].run(":")
		shells[i][1].run(":")
	}
	var wg sync.WaitGroup
	begin = time.Now()
	for _, pair := range shells {
		wg.Go(func() {
			for i := range queue {
				if err := migrate(i, bareVM{pair[0], from, name(i)}, bareVM{pair[1], to, name(i)}); err != nil {
					r.t.Errorf("migrate %s: %s", name(i), strings.TrimSpace(err.Error()))
				}
			}
		})
	}
	wg.Wait()
	drain = time.Since(begin)
	for i := range fullNodeGuests {
		testutil.Must(r.t, bareVM{shells[0][1], to, name(i)}.stop())
	}
	return start, drain
}
