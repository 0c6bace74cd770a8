//go:build lab

package labtest

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/testutil"
)

var (
	soakSeed     = flag.Uint64("soak-seed", 0, "the seed of the soak's plans (default: the fixed seed of the tests)")
	soakFirst    = flag.Int("soak-first", 1, "the number of the soak's first round")
	soakRounds   = flag.Int("soak-rounds", 2, "how many rounds the soak runs")
	soakMinutes  = flag.Int("soak-minutes", 0, "begin new rounds for this long, instead of -soak-rounds")
	soakTimeout  = flag.Duration("soak-timeout", waitTimeout, "how long the soak waits for a recovery or a cleanup")
	soakKinds    = flag.String("soak-kinds", "vm,ct", "which kinds of guests the soak creates")
	soakStorages = flag.String("soak-storages", "local,shared,nfs,ceph,zfs,sync", "which storages get guests")
)

// soakRow is a kind of storage, which gets one VM and one container.
type soakRow struct {
	name        string
	home        string // the ID of the storage on which the guests start
	backend     string // of package provision, if the storage needs a server
	replication string // the mode of the guests' replication jobs
}

var soakRows = []soakRow{
	{name: "local", home: "own"},
	{name: "shared", home: "nas"},
	{name: "nfs", home: "nfs", backend: "nfs"},
	{name: "ceph", home: "ceph", backend: "ceph"},
	{name: "zfs", home: "tank", backend: "zfs", replication: "scheduled"},
	{name: "sync", home: "own", replication: "sync"},
}

// hasHA is false for the guests that start with their node instead.
func (row soakRow) hasHA() bool { return row.name != "local" }

func isLocalStorage(name string) bool { return name == "own" || name == "tank" }

// soak is the lab of the soak test. All its guests run the integrity workload: parallel writes to a disk that is later
// read back and verified.
type soak struct {
	*testLab
	guests   []*soakGuest
	storages []string
	setAside []setAsideDisk
	// restored holds the backups that were checked. reported holds the leftover volumes and files that have already
	// failed the test.
	restored, reported map[string]bool
	counts             map[string]int // for the summary
}

// soakGuest has the workload on scsi1 or mp0.
type soakGuest struct {
	*guest
	soakRow
	kind model.GuestKind
	disk string
	data *integrity.Disk
}

func (g *soakGuest) String() string      { return fmt.Sprintf("%s (%s)", g.kind.SID(g.id), g.soakRow.name) }
func (g *soakGuest) jobID() string       { return g.id.String() + "-0" }
func (g *soakGuest) cloneID() model.VMID { return g.id + 100 }

// command is a subcommand of `sauh vm` or `sauh ct`.
func (g *soakGuest) command(format string, args ...any) string {
	return strings.TrimPrefix(g.kind.Command(), "sauh ") + " " + fmt.Sprintf(format, args...)
}

// TestSoak runs random tasks under random faults. See docs/development/testing.md.
func TestSoak(t *testing.T) {
	exclusive(t) // twelve guests and Ceph
	seed := cmp.Or(*soakSeed, testutil.Seed(t))
	t.Logf("seed %d", seed)
	s := newSoak(t, seed, strings.Split(*soakStorages, ","))
	defer func() {
		for _, what := range slices.Sorted(maps.Keys(s.counts)) {
			t.Logf("%4d %s", s.counts[what], what)
		}
	}()
	end := time.Now().Add(time.Duration(*soakMinutes) * time.Minute)
	for n := *soakFirst; time.Now().Before(end) || *soakMinutes == 0 && n < *soakFirst+*soakRounds; n++ {
		finished := false
		t.Run(fmt.Sprint("round", n), func(t *testing.T) {
			s.t = t
			t.Logf("to repeat: -soak-seed %d -soak-storages %s -soak-kinds %s -soak-first %d",
				seed, *soakStorages, *soakKinds, n)
			round := s.plan(seed, n)
			round.run()
			round.check()
			finished = true
		})
		if s.t = t; !finished {
			t.Fatalf("round %d left the cluster in an unknown state", n)
		}
		s.counts["rounds"]++
	}
	s.freeSetAsideDisks()
}

func newSoak(t *testing.T, seed uint64, rows []string) *soak {
	for _, name := range rows {
		if !slices.ContainsFunc(soakRows, func(row soakRow) bool { return row.name == name }) {
			t.Fatalf("unknown storage %q: use some of %s", name, flag.Lookup("soak-storages").DefValue)
		}
	}
	s := &soak{
		testLab: open(t), storages: []string{"own", "nas"},
		restored: map[string]bool{}, reported: map[string]bool{}, counts: map[string]int{},
	}
	s.ownStorage()
	for _, name := range s.storages {
		s.Must("n1", "storage set "+name+" --content images,rootdir --format qcow2")
	}
	const target = " --shared --prune-backups keep-last=2 --path /srv/nas/"
	s.Shell("n1", "mkdir /srv/nas/files && sauh storage add dir files --content backup"+target+"files && "+
		"echo correct-horse | sauh storage add kopia repo"+target+"repo")
	for i, row := range soakRows {
		if slices.Contains(rows, row.name) {
			s.provide(row)
			if strings.Contains(*soakKinds, "vm") {
				s.create(row, model.VM, model.VMID(100+2*i))
			}
			if strings.Contains(*soakKinds, "ct") {
				s.create(row, model.CT, model.VMID(101+2*i))
			}
		}
	}
	if len(s.guests) == 0 {
		t.Fatalf("unknown kind of guest %q: use vm, ct or both", *soakKinds)
	}
	copies := httptest.NewServer(&integrity.Server{Boot: "host"})
	t.Cleanup(copies.Close)
	for _, g := range s.guests {
		s.prepare(g, seed, copies.Listener.Addr().String())
	}
	s.await("the guests are ready", s.recovered, s.guestsRun, s.replicasReady)
	return s
}

// provide starts a storage whose servers return by themselves after a power cut.
func (s *soak) provide(row soakRow) {
	for _, b := range provision.Backends() {
		if b.Name != row.backend {
			continue
		}
		if b.Serve != nil {
			testutil.Must(s.t, b.Serve(s.ctx(waitTimeout), s.Lab))
		}
		testutil.Must(s.t, b.Add(s.t.Context(), s.Lab, s.API("n1")))
		options := " --content images,rootdir"
		if b.Format == "qcow2" {
			options += " --format qcow2"
		}
		s.Must("n1", "storage set "+row.home+options)
		s.storages = append(s.storages, row.home)
	}
}

func (s *soak) create(row soakRow, kind model.GuestKind, id model.VMID) {
	g, node := &soakGuest{guest: s.Guest(id), soakRow: row, kind: kind, disk: "scsi1"}, s.names[int(id)%len(s.names)]
	params := map[string]string{}
	if !row.hasHA() {
		params["onboot"] = "1"
	}
	if kind == model.VM {
		params["scsihw"], params["boot"] = "virtio-scsi-single", "order=virtio0"
		params[g.disk] = row.home + ":0.0625" + webOptions
		if row.name == "nfs" || row.name == "ceph" { // saved memory needs a file
			params["vmstatestorage"] = "nas"
		}
		if row.name != "ceph" && row.name != "zfs" {
			g.diskOptions = "format=qcow2,"
		}
		g.storage, g.params = row.home, params
		g.create(node)
	} else {
		g.disk = "mp0"
		params["rootfs"], params[g.disk] = row.home+":0.125", row.home+":0.125,mp=/data,backup=1"
		s.ProbeContainer(id, node, params)
	}
	s.guests = append(s.guests, g)
	s.t.Logf("%s: created %v on %s", clock(), g, node)
}

// onHost marks a context whose connections go to the test's own integrity.Server instead of a guest's. That server
// reads the disks of clones and restores.
type onHost struct{}

// prepare writes the disk's initial data, and configures what restarts the guest after a fault.
func (s *soak) prepare(g *soakGuest, seed uint64, host string) {
	config := integrity.Config{
		Target: g.ip, Device: guestDevices[g.disk], Size: 32 * units.MiB, OldClusters: 16, Seed: seed + uint64(g.id),
		Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			if ctx.Value(onHost{}) != nil {
				return new(net.Dialer).DialContext(ctx, network, host)
			}
			return s.dial(ctx, network, address)
		},
	}
	(&integrityGuest{guest: g.guest}).await(func() (err error) {
		g.data, err = integrity.Prepare(s.ctx(waitTimeout), config)
		return err
	})
	node := testutil.Value(g.Find())(s.t).Node
	if g.replication != "" {
		options := "--mode sync"
		if g.replication == "scheduled" { // only the soak syncs, so it knows what a failover may lose
			options = "--schedule " + distantSchedule()
		}
		s.Must(node, fmt.Sprintf("replication add %d --to %s %s", g.id, s.nodeAfter(node, 1), options))
		s.SyncNow(node, g.jobID())
	}
	if g.hasHA() {
		s.Must(node, "ha add "+g.kind.SID(g.id))
		return
	}
	// The guest's clone starts with its node too, and has the same IP address.
	mac := regexp.MustCompile(`(\w\w:){5}\w\w`).FindString(testutil.Value(s.config(g.id))(s.t)["net0"])
	const pin = "ip neigh replace %s lladdr %s nud permanent $(ip route get %[1]s | grep -o 'dev [^ ]*')"
	s.Shell(lab.SupervisorName, fmt.Sprintf(pin, g.ip, mac))
}

func (s *soak) nodeAfter(node string, steps int) string {
	return s.names[(slices.Index(s.names, node)+steps)%len(s.names)]
}

func (s *soak) config(id model.VMID) (map[string]string, error) {
	row, err := s.Guest(id).Find()
	if err != nil {
		return nil, err
	}
	conf, err := s.API(row.Node).For(row.Kind()).StoredConfig(s.ctx(attemptTimeout), row.Node, id)
	return conf.Values, err
}

func TestTheSoakNoticesWhatIsLeftOver(t *testing.T) {
	s := newSoak(t, testutil.Seed(t), []string{"shared"})
	if left := testutil.Value(s.leftovers())(t); len(left) > 0 {
		t.Fatalf("a new lab has %q", left)
	}
	s.Must("n1", "vm set 102 --set lock=migrate")
	s.Must("n1", "ct stop 103")
	s.Shell("n2", "mkdir -p /var/lib/vz/images/102 && touch /var/lib/vz/images/102/vm-102-disk-0.qcow2")
	s.Shell("n2", "qemu-img snapshot -c forgotten /srv/nas/images/103/vm-103-disk-0.qcow2")
	found := fmt.Sprint(errors.Join(s.recovered(), s.guestsRun()), testutil.Value(s.leftovers())(t))
	for _, want := range []string{
		"102 is locked", "ct:103 (shared) is stopped", "n2 own vm-102-disk-0", "vm-103-disk-0@forgotten",
	} {
		if !strings.Contains(found, want) {
			t.Errorf("the checks found %s, want %q", found, want)
		}
	}

	g := s.guests[0]
	s.Must("n1", "vm unlock 102")
	s.Must("n1", "vm clone 102 202")
	w := g.data.Start(t.Context(), soakBusy)
	testutil.Must(t, w.Wait(s.ctx(waitTimeout), 100))
	if report := s.readCopy(g, 202, w.Stop().Instant(time.Now(), time.Now())); report.Damaged == 0 {
		t.Errorf("a clone from before the writes passed: %v", report)
	}
}

// readCopy compares the workload's disk of a stopped clone or restore with want. The host reads it, to save a boot.
func (s *soak) readCopy(g *soakGuest, id model.VMID, want integrity.Expectation) integrity.Report {
	node, file := testutil.Value(s.Guest(id).Find())(s.t).Node, filepath.Join(s.NAS(), integrity.FileName)
	export := "sauh vm disk export %d scsi1 /srv/nas/copy.raw && mv /srv/nas/copy.raw /srv/nas/%s"
	if g.kind == model.CT {
		export = "sauh ct mount %d && cp /var/lib/lxc/%[1]d/rootfs/data/%s /srv/nas/ && sauh ct unmount %[1]d"
	}
	s.Shell(node, fmt.Sprintf(export, id, integrity.FileName))
	defer os.Remove(file)
	return testutil.Value(g.data.VerifyCopy(context.WithValue(s.ctx(waitTimeout), onHost{}, true), file, want))(s.t)
}
