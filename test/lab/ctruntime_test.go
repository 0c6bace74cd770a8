//go:build lab

package labtest

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	labguest "sauh.dev/sauh/internal/lab/guest"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
)

// probeContainer is a container that runs the services of the probe guest (the lab's test guest), so guest methods such
// as MustRespond and StartWriteVerifier work on it.
type probeContainer struct {
	*guest
	node string
}

// probeTemplateVolume puts the probe container's template on the NAS, and returns its volume ID. It skips the test if
// LXC is missing.
func (r *testLab) probeTemplateVolume() string {
	r.t.Helper()
	if _, err := exec.LookPath("lxc-start"); err != nil {
		r.t.Skip(err)
	}
	file := filepath.Join(r.NAS(), "template", "cache", "probe-runtime.tar.gz")
	if _, err := os.Stat(file); err != nil {
		r.Must("n1", "storage set nas --content images,rootdir,vztmpl")
		probe := testutil.Value(binary("SAUH_GUEST_BIN", "sauh-guest"))(r.t)
		template, err := image.Template(r.t.Context(), image.Options{Guest: probe})
		if errors.Is(err, image.ErrNoBusyBox) {
			r.t.Skip(err)
		}
		testutil.Must(r.t, errors.Join(err, os.MkdirAll(filepath.Dir(file), 0o755), image.Copy(file, template)))
	}
	return "nas:vztmpl/" + filepath.Base(file)
}

// ProbeContainer creates and starts a container with the address 10.10.1.ID. params replace the defaults.
func (r *testLab) ProbeContainer(id model.VMID, node string, params map[string]string) *probeContainer {
	r.t.Helper()
	c := &probeContainer{r.Guest(id), node}
	all := map[string]string{
		"hostname": c.name(), "memory": "128", "rootfs": "nas:0.25", "net0": c.nic(""),
		"unprivileged": "1",
	}
	maps.Copy(all, params)
	source := &api.ContainerSource{Template: r.probeTemplateVolume()}
	c.task(func(ctx context.Context, cl *client.Client) (string, error) {
		return cl.CreateGuest(ctx, node, api.CreateGuestRequest{VMID: id, Start: true, Params: all, Container: source})
	})
	return c
}

// nic is the value of net0 with further options, each with a comma before it.
func (c *probeContainer) nic(options string) string {
	return fmt.Sprintf("name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:%02X,ip=%s/24%s", int(c.id), c.ip, options)
}

func (c *probeContainer) path() string { return fmt.Sprintf("/nodes/%s/lxc/%s", c.node, c.id) }

// client talks to n3, which forwards to the container's node.
func (c *probeContainer) client() *client.Client { return c.r.API("n3").For(model.CT) }

// Power runs an action such as start or shutdown, and waits for its task.
func (c *probeContainer) Power(action string) {
	c.r.t.Helper()
	if err := c.tryPower(action); err != nil {
		c.r.t.Fatalf("%s CT %s: %v", action, c.id, err)
	}
}

func (c *probeContainer) tryPower(action string) error {
	upid, err := c.client().PowerAction(c.r.ctx(waitTimeout), c.node, c.id, action, api.PowerRequest{})
	if err != nil {
		return err
	}
	return c.client().WaitTask(c.r.ctx(waitTimeout), upid, nil, nil)
}

// Set changes options, given as KEY=VALUE.
func (c *probeContainer) Set(options string) {
	c.r.t.Helper()
	c.r.Must(c.node, "api put "+c.path()+"/config "+options)
}

// TrySh runs a script in the container, and returns its output.
func (c *probeContainer) TrySh(script string) (string, error) {
	var out, stderr bytes.Buffer
	status, err := c.client().Exec(c.r.ctx(waitTimeout), c.node, c.id, api.ExecRequest{
		Command: []string{"sh", "-c", script}, Stdout: &out, Stderr: &stderr,
	})
	if err == nil && status != 0 {
		err = fmt.Errorf("%s: exit status %d: %s%s", script, status, &out, &stderr)
	}
	return strings.TrimSpace(out.String()), err
}

// MustPrint runs a script, and compares its output.
func (c *probeContainer) MustPrint(script, want string) {
	c.r.t.Helper()
	if got, err := c.TrySh(script); err != nil || got != want {
		c.r.t.Fatalf("CT %s: %s: got %q, %v; want %q", c.id, script, got, err, want)
	}
}

// MustLeaveNothing waits until the node has no cgroup, interface, runtime file or qemu-storage-daemon of the container.
func (c *probeContainer) MustLeaveNothing() {
	c.r.t.Helper()
	script := fmt.Sprintf("ls -d /sys/fs/cgroup/sauh/guests/%[1]s /sys/class/net/*%[1]si* /run/sauh-lxc/%[1]s "+
		"2>/dev/null; "+
		"pgrep -af 'vm-%[1]s-dis[k]'; true", c.id)
	c.r.Eventually(fmt.Sprintf("CT %s is cleaned up", c.id), waitTimeout, func() error {
		if left := c.r.Shell(c.node, script); left != "" {
			return errors.New(left)
		}
		return nil
	})
}

func (c *probeContainer) awaitAPI(path, want string) {
	c.r.t.Helper()
	c.r.Eventually(path+" has "+want, waitTimeout, func() error {
		if got := c.r.Must("n3", "api get "+c.path()+path).out; !strings.Contains(got, want) {
			return errors.New(got)
		}
		return nil
	})
}

func TestContainerRunsAndSurvivesAgentRestart(t *testing.T) {
	r := open(t)
	c := r.ProbeContainer(130, "n1", map[string]string{"mp0": "nas:0.0625,mp=/data", "onboot": "1"})
	c.MustRespond(waitTimeout)
	c.MustPrint("hostname; echo $(cat /proc/self/uid_map); touch /data/a", "probe130\n0 100000 65536")

	testutil.Must(t, c.client().Push(r.ctx(waitTimeout), c.node, c.id, api.ContainerFile{Path: "/data/b", User: "7"},
		strings.NewReader("pushed")))
	c.MustPrint("stat -c %u /data/b", "7")
	file := testutil.Value(c.client().Pull(r.ctx(waitTimeout), c.node, c.id, "/data/b"))(t)
	if got, err := io.ReadAll(file); string(got) != "pushed" || errors.Join(err, file.Close()) != nil {
		t.Errorf("pulled %q, %v", got, err)
	}
	var screen bytes.Buffer
	status, err := c.client().Exec(r.ctx(waitTimeout), c.node, c.id, api.ExecRequest{
		Command: []string{"sh", "-c", "stty size; exit 5"}, Stdout: &screen, Terminal: &api.TerminalSize{
			Columns: 90,
			Rows:    20,
		},
	})
	if status != 5 || err != nil || !strings.Contains(screen.String(), "20 90") {
		t.Errorf("on a terminal: status %d, %v, %q", status, err, &screen)
	}
	c.mustAnswerOnConsole()
	c.awaitAPI("/interfaces", c.ip+"/24")
	if row := testutil.Value(c.Find())(t); row.Use.Memory == 0 || row.Use.Disk == 0 || row.Use.NetIn == 0 ||
		row.Use.DiskRead == 0 {
		t.Errorf("usage: %+v", row.Use)
	}

	l, boot, agent := c.StartWriteVerifier(), c.MustRespond(waitTimeout).BootID, r.PID("n1", "sauh-agent")
	r.Signal("n1", "sauh-agent", syscall.SIGKILL)
	l.MustProgress(waitTimeout)
	r.Eventually("a new agent adopts the container", waitTimeout, func() error {
		_, err := c.TrySh("true")
		return err
	})
	if r.PID("n1", "sauh-agent") == agent || c.MustRespond(waitTimeout).BootID != boot {
		t.Error("the agent has not restarted, or the container has")
	}
	r.AwaitHealthy()
	c.Power("suspend")
	if _, err := c.TrySh("true"); err == nil || !strings.Contains(err.Error(), "paused") {
		t.Errorf("a command in a paused container: %v", err)
	}
	c.Power("resume")
	c.MustPrint("touch /dev/before-reboot", "")
	_, _ = c.TrySh("reboot -f") // the reboot kills the command
	r.Eventually("the container has rebooted", waitTimeout, func() error {
		_, err := c.TrySh("test ! -e /dev/before-reboot && touch /data/c")
		return err
	})
	l.MustProgress(waitTimeout)
	r.PowerOff("n1")
	r.PowerOn("n1")
	c.MustRespond(waitTimeout)
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
	c.MustBe("running", "n1", waitTimeout)
	c.awaitAPI("/rrddata timeframe=hour", "maxmem")

	c.Power("shutdown")
	c.MustLeaveNothing()
	c.Set("entrypoint=/missing")
	if err := c.tryPower("start"); err == nil || !strings.Contains(err.Error(), `Failed to exec "/missing"`) {
		t.Errorf("start with a missing program: %v", err)
	}
	c.MustLeaveNothing()
	c.Set("delete=entrypoint")
	c.Power("start")
	c.MustPrint("cat /data/b; echo unsynced >/data/d", "pushed")
	c.Power("stop")
	c.Power("start")
	c.MustPrint("cat /data/d", "unsynced")
	_, _ = c.TrySh("poweroff -f") // the power-off kills the command
	c.MustBe("stopped", "n1", waitTimeout)
	c.MustLeaveNothing()
}

func (c *probeContainer) mustAnswerOnConsole() {
	t := c.r.t
	t.Helper()
	console := testutil.Value(c.client().Console(c.r.ctx(waitTimeout), c.node, c.id))(t)
	defer console.Close()
	defer time.AfterFunc(waitTimeout, func() { console.Close() }).Stop()
	testutil.Value(io.WriteString(console, "echo answer-$((6*7))\n"))(t)
	var seen []string
	for lines := bufio.NewScanner(console); lines.Scan(); {
		if seen = append(seen, lines.Text()); strings.Contains(lines.Text(), "answer-42") {
			return
		}
	}
	t.Fatalf("the console does not respond: %q", seen)
}

func TestContainerNICsHaveVLANsAndAFirewall(t *testing.T) {
	r := open(t)
	tagged := func(id model.VMID, node string) *probeContainer {
		nic := (&probeContainer{guest: r.Guest(id)}).nic(",mtu=1400,tag=5")
		return r.ProbeContainer(id, node, map[string]string{"net0": nic})
	}
	a, b := tagged(131, "n1"), tagged(132, "n2")
	pings := func(from *probeContainer, arguments string, want bool) {
		t.Helper()
		r.Eventually(fmt.Sprintf("ping %s from CT %s succeeds: %t",
			arguments, from.id, want), waitTimeout, func() error {
			if out, err := from.TrySh("ping -c1 -W2 " + arguments + " >/dev/null; echo $?"); err != nil ||
				(out == "0") != want {
				return errors.Join(errors.New("ping exits with "+out), err)
			}
			return nil
		})
	}
	pings(a, b.ip, true)
	pings(a, "10.10.1.1", false)
	a.MustPrint("cat /sys/class/net/eth0/mtu", "1400")
	a.Set("net0=" + a.nic(",mtu=1400,link_down=1,tag=5"))
	pings(b, a.ip, false)
	a.Set("net0=" + a.nic(",mtu=1400,rate=10") + " memory=256")
	a.MustRespond(waitTimeout)
	pings(a, b.ip, false)
	if row := testutil.Value(a.Find())(t); row.MemoryMiB != 256 {
		t.Errorf("the container has %d MiB after the change", row.MemoryMiB)
	}
	if filters := r.Shell("n1", "tc filter show dev veth131i0 ingress"); !strings.Contains(filters, "gate") {
		t.Errorf("no rate limit: %s", filters)
	}
	if list := r.Must("n1", "api get /nodes/n1/network").out; strings.Contains(list, "veth") {
		t.Errorf("the node lists the container's NIC as its own:\n%s", list)
	}

	a.Power("stop")
	a.Set("net0=" + a.nic(",firewall=1"))
	r.Must("n1", "api post "+a.path()+"/firewall/rules type=in action=ACCEPT macro=HTTP enable=1")
	r.Must("n1", "api put "+a.path()+"/firewall/options enable=1 ipfilter=1")
	r.Must("n1", "api put /cluster/firewall/options enable=1")
	a.Power("start")
	a.MustRespond(waitTimeout)
	if conn, err := a.connect(labguest.LedgerPort, connectTimeout); err == nil {
		t.Errorf("%v connects to a port that no rule allows", conn.LocalAddr())
	}
	a.MustPrint("ip address add 10.10.1.133/24 dev eth0", "")
	pings(a, "10.10.1.2", true)
	pings(a, "-I 10.10.1.133 10.10.1.2", false)
	r.Eventually("the container reports its second address", waitTimeout, func() error {
		list, err := r.API("n3").GuestAddresses(r.ctx(waitTimeout))
		if err == nil &&
			!slices.ContainsFunc(list, func(g api.GuestAddresses) bool {
				return strings.Contains(fmt.Sprint(g),
					"10.10.1.133")
			}) {
			err = fmt.Errorf("%v", list)
		}
		return err
	})
}

// mustKeepSyncedData kills the container's qemu-storage-daemon under load, and then shuts the container down cleanly.
func (c *probeContainer) mustKeepSyncedData() {
	c.r.t.Helper()
	c.MustRespond(waitTimeout)
	l := c.StartWriteVerifier()
	c.MustPrint("head -c 16777216 /dev/urandom >/random && md5sum /random >/sum && sync", "")
	l.MustProgress(waitTimeout)
	c.r.Shell(c.node, fmt.Sprintf("echo 1 >/sys/fs/cgroup/sauh/guests/%s/disk/cgroup.kill", c.id))
	c.MustBe("stopped", c.node, waitTimeout)
	c.MustLeaveNothing()
	c.Power("start")
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
	c.MustPrint("md5sum -c /sum && echo unsynced >/last", "/random: OK")
	c.Power("reboot")
	c.MustPrint("cat /last", "unsynced")
	c.Power("shutdown")
	c.MustLeaveNothing()
}

func TestContainerVolumesOnNFSAndZFS(t *testing.T) {
	r := open(t)
	r.startNFS("n3", " --content rootdir")
	r.ProbeContainer(134, "n1", map[string]string{"rootfs": "vms:0.25"}).mustKeepSyncedData()
	r.startZFS("n1")
	r.Must("n1", "storage add zfspool tank --pool tank --nodes n1 --content rootdir")
	gone := r.ProbeContainer(135, "n1", map[string]string{"rootfs": "tank:0.25"})
	// A second container's mount namespaces start with a copy of the node's mounts, and must not keep the first
	// container's dataset busy.
	r.ProbeContainer(136, "n1", nil)
	gone.mustKeepSyncedData()
	gone.task(func(ctx context.Context, c *client.Client) (string, error) {
		return c.For(model.CT).DestroyGuest(ctx, gone.node, gone.id, false, false)
	})
	if left := r.Must("n1", "storage content tank").out; strings.Contains(left, "vm-135") {
		t.Error(left)
	}
}
