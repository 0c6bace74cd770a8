//go:build lab && measure

package labtest

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/probe"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp"
)

// filledMiB is how much of the guest's memory holds the content under test.
const filledMiB = 1024

// An encrypted migration of a guest with full memory is compared with Proxmox VE's method: one QEMU stream through an
// SSH tunnel. The two alternate on the same guest, and the medians count.
func TestMeasureMigratingFullMemory(t *testing.T) {
	const gigabit = 1e9 / 8
	exclusive(t)
	r := open(t)
	g := r.Guest(101)
	g.params = map[string]string{"memory": "1792", "virtio1": "nas:1,format=raw"}
	b := &fullMemoryBench{g: g.On("n1"), from: "n1", to: "n2", echo: g.Echo()}
	b.startSSHServers()

	b.fill(func(w io.Writer) error { _, err := io.CopyN(w, rand.Reader, filledMiB<<20); return err })
	b.compare("migration/random/unthrottled", 3).AtMost(0.5).Report(t)
	b.shape("add dev eth1 root tbf rate 1gbit burst 1mb latency 10ms")
	b.compare("migration/random/gigabit", 1).Report(t)
	used := float64(b.last.TransferredBytes) / (float64(b.last.TotalMS) / 1000)
	figure.Of("migration/link", 100*used/gigabit, "%").AtLeast(90).Report(t)

	b.fill(writeSystemFiles)
	b.compare("migration/files/gigabit", 1).Report(t)
	b.shape("del dev eth1 root")
	b.compare("migration/files/unthrottled", 3).AtMost(0.5).Report(t)
	figure.Times("migration/downtime", b.downtimes).Highest().Within(time.Second).Report(t)
}

// fullMemoryBench migrates a guest back and forth between two nodes.
type fullMemoryBench struct {
	g         *guest
	from, to  string
	echo      *probe.Echo
	last      model.Progress // of Sauh's latest migration
	downtimes []time.Duration
}

// fill loads what write produces into the guest's memory, through its second disk.
func (b *fullMemoryBench) fill(write func(io.Writer) error) {
	r := b.g.r
	f := testutil.Value(os.OpenFile(filepath.Join(r.NAS(), "images/101/vm-101-disk-1.raw"), os.O_WRONLY, 0))(r.t)
	testutil.Must(r.t, errors.Join(write(f), f.Sync(), f.Close()))
	var err error
	r.Eventually("the guest has filled its memory", waitTimeout, func() error {
		if err = b.g.get(fmt.Sprintf("/dirty?mib_per_s=1&mib=%d&load=true", filledMiB), new(any)); os.IsTimeout(err) {
			return err
		}
		return nil
	})
	testutil.Must(r.t, err)
}

// writeSystemFiles writes this system's programs, libraries and data as its page cache would hold them.
func writeSystemFiles(w io.Writer) error {
	const page = 4096
	left := filledMiB << 20
	err := filepath.WalkDir("/usr", func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		data = append(data, make([]byte, -len(data)&(page-1))...)
		n, err := w.Write(data[:min(len(data), left)])
		if left -= n; left == 0 {
			return fs.SkipAll
		}
		return err
	})
	if err == nil && left > 0 {
		return fmt.Errorf("/usr has less than %d MiB", filledMiB)
	}
	return err
}

func (b *fullMemoryBench) shape(qdisc string) {
	for _, node := range []string{b.from, b.to} {
		b.g.r.Shell(node, "tc qdisc "+qdisc)
	}
}

// compare returns Sauh's total time against that of the SSH tunnel.
func (b *fullMemoryBench) compare(name string, runs int) figure.Figure {
	var sauh, ssh []time.Duration
	for range figure.Runs(runs) {
		ssh, sauh = append(ssh, b.throughSSH()), append(sauh, b.migrate())
	}
	b.g.r.t.Logf("%s: Sauh %v, SSH %v", name, sauh, ssh)
	return figure.Times(name, sauh).Against(figure.Times("", ssh).Value)
}

// migrate returns the time from the request to the end of the task.
func (b *fullMemoryBench) migrate() time.Duration {
	r, begin := b.g.r, time.Now()
	c := r.API(b.from)
	upid := testutil.Value(c.Migrate(r.ctx(waitTimeout), b.from, b.g.id,
		api.MigrateRequest{Target: b.to, Online: true}))(r.t)
	testutil.Must(r.t, c.WaitTask(r.ctx(waitTimeout), upid, nil, nil))
	took := time.Since(begin)
	b.g.MustRespond(waitTimeout)
	b.downtimes = append(b.downtimes, longestGap(b.echo, begin))
	b.last = *testutil.Value(c.Task(r.ctx(waitTimeout), upid))(r.t).Progress
	r.t.Logf("Sauh sent %d MiB in %d ms", b.last.TransferredBytes>>20, b.last.TotalMS)
	b.from, b.to = b.to, b.from
	return took
}

// sshKey is the key of both the client and the servers, which only this lab can reach.
const sshKey = "/srv/nas/ssh-key"

func (b *fullMemoryBench) startSSHServers() {
	b.g.r.Shell(b.from, "ssh-keygen -q -t ed25519 -N '' -f "+sshKey)
	for _, node := range []string{b.from, b.to} {
		b.g.r.Shell(node, "mkdir -p /run/sshd && /usr/sbin/sshd -f /dev/null -h "+sshKey+
			" -o PidFile=none -o StrictModes=no -o AuthorizedKeysFile="+sshKey+".pub")
	}
}

// throughSSH copies the guest through an SSH tunnel to a QEMU that stays paused, and then resumes the source. It
// returns the time from the start of that QEMU until it has everything, without any checks or cleanup.
func (b *fullMemoryBench) throughSSH() time.Duration {
	const socket = "/run/ssh-migration"
	r, ctx := b.g.r, b.g.r.ctx(waitTimeout)
	t := r.t
	var state struct{ Spec qemu.Spec }
	testutil.Must(t, json.Unmarshal([]byte(r.Shell(b.from, "cat /run/sauh/qemu/101.json")), &state))
	spec := state.Spec
	spec.RunDir, spec.Incoming, spec.Paused, spec.NICs[0].Tap = "/run/ssh-baseline", true, true, "tap-ssh"
	launch := r.Exec(ctx, b.to, "sauh", "study", "launch")
	launch.Stdin = bytes.NewReader(testutil.Value(json.Marshal(spec))(t))
	source := testutil.Value(b.g.monitor(ctx, b.from))(t)
	defer source.Close()

	begin := time.Now()
	if out, err := launch.CombinedOutput(); err != nil {
		t.Fatalf("start the target: %v: %s", err, out)
	}
	target := testutil.Value(qmp.Dial(ctx, fmt.Sprintf("/proc/%d/root%s", r.initOf(b.to), spec.QMPSocket())))(t)
	defer target.Close()
	for _, c := range []*qmp.Conn{source, target} {
		testutil.Must(t, c.Execute(ctx, "migrate-set-capabilities", json.RawMessage(`{"capabilities": [
			{"capability": "multifd", "state": false}, {"capability": "auto-converge", "state": false},
			{"capability": "events", "state": true}, {"capability": "late-block-activate", "state": true}]}`), nil))
		testutil.Must(t, c.Execute(ctx, "migrate-set-parameters",
			map[string]any{"max-bandwidth": 0, "downtime-limit": 100, "tls-creds": ""}, nil))
		testutil.Must(t, c.Execute(ctx, "qom-set",
			map[string]any{"path": "/machine", "property": "suppress-vmdesc", "value": true}, nil))
	}
	testutil.Must(t, target.Execute(ctx, "migrate-incoming", map[string]string{"uri": "unix:" + socket + "-in"}, nil))
	// ssh exits when its command and the forwarded connection have ended.
	r.Shell(b.from, fmt.Sprintf("ssh -f -F none -i %s -c aes128-ctr -o StrictHostKeyChecking=no "+
		"-o UserKnownHostsFile=/dev/null -o StreamLocalBindUnlink=yes -o StreamLocalBindMask=0 "+
		"-o ExitOnForwardFailure=yes -o BatchMode=yes -L %s:%[2]s-in root@%s sleep 5 >/run/ssh.log 2>&1 || "+
		"{ cat /run/ssh.log; false; }", sshKey, socket, lab.ClusterAddress(slices.Index(r.names, b.to)+1)))
	sent, received := source.Subscribe(ctx), target.Subscribe(ctx)
	testutil.Must(t, source.Execute(ctx, "migrate", map[string]string{"uri": "unix:" + socket}, nil))
	testutil.Must(t, errors.Join(awaitCompletion(sent), awaitCompletion(received)))
	took := time.Since(begin)

	_ = target.Execute(ctx, "quit", nil, nil) // it may exit before it responds
	<-target.Done()
	r.Eventually("the source resumes", waitTimeout, func() error { return source.Execute(ctx, "cont", nil, nil) })
	// The target has announced the guest's MAC address.
	testutil.Must(t, source.Execute(ctx, "announce-self",
		map[string]int{"initial": 50, "max": 550, "rounds": 5, "step": 100}, nil))
	b.g.MustRespond(waitTimeout)
	return took
}

func awaitCompletion(events <-chan qmp.Event) error {
	for ev := range events {
		switch data := string(ev.Data); {
		case ev.Name != "MIGRATION":
		case strings.Contains(data, "completed"):
			return nil
		case strings.Contains(data, "failed"):
			return errors.New("the bare migration failed")
		}
	}
	return errors.New("the bare migration did not complete")
}
