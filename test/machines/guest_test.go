//go:build lab && machines

package machines

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/lab/probe"
	"sauh.dev/sauh/internal/testutil"
)

// probeGuest is a test guest with a ledger: numbered records on its disk, by which verify detects lost writes. A client
// on the host appends to it from the guest's boot until verify.
type probeGuest struct {
	t       *testing.T
	id      int
	address string
	history string // the client's record of what the guest acknowledged
	stop    func()
}

// createGuest creates and starts a probe guest on the management network. options are flags of sauh vm create.
func (m *machine) createGuest(id int, storage, options string) *probeGuest {
	m.t.Helper()
	return m.createGuestAt(fmt.Sprint(mgmtNetwork, id), id, storage, "--net0 virtio,bridge=vmbr0 "+options)
}

func (m *machine) createGuestAt(address string, id int, storage, options string) *probeGuest {
	m.t.Helper()
	name := fmt.Sprintf("guest%d", id)
	disk := filepath.Join(m.site.share(), name+".raw")
	hostWithNetwork(m.t, repository+"/bin/sauh", "lab", "image", "build", "--out", disk, "--ip", address+"/24",
		"--hostname", name)
	// Unlike the raw file, a qcow2 image lets the node skip the empty part.
	host(m.t, "qemu-img", "convert", "-O", "qcow2", disk, disk+".qcow2")
	m.run("cp /mnt/share/" + name + ".raw.qcow2 /root") // the import's Landlock rules do not work on uncached 9p
	m.run(fmt.Sprintf("sauh vm create %d --memory 192 --serial0 socket --virtio0 %s:0,import-from=/root/%s.raw.qcow2 "+
		"%s --start",
		id, storage, name, options))
	g := &probeGuest{t: m.t, id: id, address: address, history: m.site.log(name + "-ledger")}
	g.startClient()
	return g
}

func (g *probeGuest) startClient() {
	out := testutil.Value(os.OpenFile(g.history, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644))(g.t)
	client := probe.NewLedger(probe.LedgerConfig{
		Target: g.address, Interval: 500 * time.Millisecond, Timeout: 15 * time.Second,
	}, out)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		defer out.Close()
		if _, err := client.Run(ctx); err != nil {
			g.t.Error(err)
		}
	})
	g.stop = func() {
		cancel()
		wg.Wait()
	}
	g.t.Cleanup(g.stop)
}

func (g *probeGuest) acknowledged() (h probe.History) {
	testutil.Must(g.t, h.ReadHistory(strings.NewReader(read(g.t, g.history))))
	return h
}

// awaitWrites waits until the guest has acknowledged ten more records.
func (g *probeGuest) awaitWrites() {
	g.t.Helper()
	want := len(g.acknowledged().Acks) + 10
	until(g.t, fmt.Sprintf("guest %d to write", g.id), func() error {
		got := len(g.acknowledged().Acks)
		return errorUnless(got >= want, "%d of %d records", got, want)
	})
}

// verify checks that the guest still writes, that every acknowledged record is on its disk, and how often it has
// booted.
func (g *probeGuest) verify(wantBoots int) {
	g.t.Helper()
	g.awaitWrites()
	g.stop()
	history := g.acknowledged()
	var verdict probe.Verdict
	until(g.t, fmt.Sprintf("the ledger of guest %d", g.id), func() (err error) {
		verdict, err = probe.Verify(g.t.Context(), g.address, history)
		return err
	})
	boots, longest := map[string]bool{}, time.Duration(0)
	for i, ack := range history.Acks {
		boots[ack.Boot] = true
		longest = max(longest, ack.At-history.Acks[max(i-1, 0)].At)
	}
	step(g.t, "guest %d: %d records acknowledged, %d lost, %d wrong, %d boots, longest gap %v",
		g.id, verdict.Acknowledged, verdict.Lost, verdict.Wrong, len(boots), longest.Round(100*time.Millisecond))
	if !verdict.OK() {
		g.t.Errorf("guest %d has a damaged ledger: %+v", g.id, verdict)
	}
	if len(boots) != wantBoots {
		g.t.Errorf("guest %d booted %d times, want %d", g.id, len(boots), wantBoots)
	}
}

// get returns a page of the guest's web server.
func (g *probeGuest) get(path string) []byte {
	g.t.Helper()
	request := testutil.Value(http.NewRequestWithContext(g.t.Context(), http.MethodGet, "http://"+g.address+path,
		nil))(g.t)
	response, err := http.DefaultClient.Do(request)
	testutil.Must(g.t, err)
	defer response.Body.Close()
	body := testutil.Value(io.ReadAll(response.Body))(g.t)
	if response.StatusCode != http.StatusOK {
		g.t.Fatalf("guest %d: GET %s: %s: %s", g.id, path, response.Status, body)
	}
	return body
}

func (g *probeGuest) cgroup() string { return fmt.Sprintf("/sys/fs/cgroup/sauh/guests/%d", g.id) }

// pid is a shell expression for the guest's QEMU process on a node.
func (g *probeGuest) pid() string {
	return fmt.Sprintf(`$(pgrep qemu-system | grep -Fx -f %s/cgroup.procs)`, g.cgroup())
}

// wantKVM checks that the guest runs on m, on a vCPU of KVM and with a NIC served by vhost-net.
func (g *probeGuest) wantKVM(m *machine) {
	g.t.Helper()
	files := m.run("ls -l /proc/" + g.pid() + "/fd")
	for _, want := range []string{"anon_inode:kvm-vcpu:0", "/dev/vhost-net"} {
		if !strings.Contains(files, want) {
			g.t.Errorf("guest %d on %s has not opened %s:\n%s", g.id, m.name, want, files)
		}
	}
}

// addToHA adds the guest to HA and waits until it is registered with the guard (the self-fencing daemon) of m.
func (g *probeGuest) addToHA(m *machine) {
	g.t.Helper()
	m.run(fmt.Sprintf("sauh ha add vm:%d", g.id))
	m.until("HA to manage the guest", fmt.Sprintf("sauh ha status | grep -E 'vm:%d .*started'", g.id))
	m.until("the guard to cover the guest",
		fmt.Sprintf("journalctl -b -u sauh-guard | grep -E 'guest is now running.*guest=%d'", g.id))
}
