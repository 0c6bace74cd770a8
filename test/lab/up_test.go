//go:build lab

package labtest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/osimage"
)

// upLab is a lab that a test uses as the user of `make up` does: through commands and the host's ports.
type upLab struct {
	t        *testing.T
	sauh     string
	name     string
	port     int
	summary  string // of the last quickstart
	password string
	// timeout bounds one command.
	timeout time.Duration
}

// upTimeout bounds one command or one wait.
const upTimeout = 6 * time.Minute

// upPorts counts the ports that were given to labs, which may not listen on them yet.
var upPorts atomic.Int32

func newUpLab(t *testing.T, kind string) *upLab {
	t.Helper()
	overlap(t)
	kind = unique(kind)
	sauh, err := binary("SAUH_BIN", "sauh")
	if err != nil {
		t.Fatal(err)
	}
	u := &upLab{t: t, sauh: sauh, name: fmt.Sprintf("%s%d-%s", labPrefix, os.Getpid(), kind), timeout: upTimeout}
	for {
		// below the ports that the cluster and the kernel assign
		u.port = 10000 + os.Getpid()%10000 + int(upPorts.Add(5))
		ls, err := lab.ListenLoopback(u.port, 5) // one more, for a change of ports
		if ls.Close(); err == nil {
			break
		} else if !errors.Is(err, model.ErrConflict) {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		if t.Failed() {
			logs, _ := filepath.Glob(u.path("nodes/*/log/*.log"))
			out, _ := exec.Command("tail", append([]string{"-n", "25", u.path("room.log")}, logs...)...).
				CombinedOutput()
			t.Logf("%s", out)
			unlessExiting(func() { keepLogs(t, u.path("")) })
		}
		if _, err := lab.Down(context.Background(), u.name, false); err != nil {
			t.Error(err)
		}
	})
	return u
}

func (u *upLab) path(file string) string { return filepath.Join(lab.StateRoot, u.name, file) }

// shell runs a command line, which must succeed.
func (u *upLab) shell(line string) string {
	u.t.Helper()
	ctx, cancel := context.WithTimeout(u.t.Context(), u.timeout)
	defer cancel()
	began := time.Now()
	cmd := exec.CommandContext(ctx, "sh", "-c", line)
	cmd.WaitDelay = attemptTimeout // for a child that outlives the shell
	out, err := cmd.CombinedOutput()
	if err != nil {
		u.t.Fatalf("%s: %v\n%s", line, err, out)
	}
	u.t.Logf("%.1f s: %s", time.Since(began).Seconds(), line)
	return string(out)
}

func (u *upLab) lab(args string) string {
	u.t.Helper()
	return u.shell(u.sauh + " lab --name " + u.name + " " + args)
}

// find returns the first group of pattern in the summary.
func (u *upLab) find(pattern string) string {
	u.t.Helper()
	m := regexp.MustCompile(pattern).FindStringSubmatch(u.summary)
	if m == nil {
		u.t.Fatalf("the summary does not match %s:\n%s", pattern, u.summary)
	}
	return m[1]
}

// up runs quickstart, with images that need no publisher, and checks that the password never changes.
func (u *upLab) up(flags string) {
	u.t.Helper()
	guest, err := binary("SAUH_GUEST_BIN", "sauh-guest")
	if err != nil {
		u.t.Fatal(err)
	}
	u.summary = u.lab(fmt.Sprintf("quickstart --images build --guest-binary %s --port %d %s", guest, u.port, flags))
	password := u.find(`admin@pve, password (\S+)`)
	if u.password != "" && password != u.password {
		u.t.Errorf("the password changed from %s to %s", u.password, password)
	}
	u.password = password
}

// api logs in at the address that the summary gives for a node, and verifies the certificate.
func (u *upLab) api(ctx context.Context, node string, f func(*client.Client) error) error {
	ca, err := os.ReadFile(u.find(`--cacert (\S+)`))
	if err != nil {
		return err
	}
	o := client.Options{
		URL: u.find(node + ` +(https://127\.0\.0\.1:\d+)`), TLS: &tls.Config{RootCAs: x509.NewCertPool()},
	}
	o.TLS.RootCAs.AppendCertsFromPEM(ca)
	anonymous := client.New(o)
	defer anonymous.Close()
	if o.Header, _, err = anonymous.Login(ctx, "admin@pve", u.password, ""); err != nil {
		return err
	}
	c := client.New(o)
	defer c.Close()
	return f(c)
}

func (u *upLab) await(what, node string, check func(context.Context, *client.Client) error) {
	u.t.Helper()
	ctx, cancel := context.WithTimeout(u.t.Context(), upTimeout/2)
	defer cancel()
	began := time.Now()
	for reason := error(nil); ; time.Sleep(500 * time.Millisecond) {
		err := u.api(ctx, node, func(c *client.Client) error { return check(ctx, c) })
		if err == nil {
			u.t.Logf("%.1f s: %s", time.Since(began).Seconds(), what)
			return
		}
		if ctx.Err() != nil {
			u.t.Fatalf("%s: %v", what, errors.Join(reason, err))
		}
		reason = err
	}
}

// awaitGuest waits until the guest runs under HA on one of these nodes and answers.
func (u *upLab) awaitGuest(id model.VMID, nodes ...string) {
	u.t.Helper()
	u.await(fmt.Sprintf("guest %d runs on %v", id, nodes), nodes[0], func(ctx context.Context, c *client.Client) error {
		g, err := c.Guest(ctx, id)
		if err != nil || g.Status != "running" || g.HA != "started" || g.Lock != "" || !slices.Contains(nodes, g.Node) {
			return errors.Join(err, fmt.Errorf("it is %+v", g))
		}
		ping := []string{"lab", "--name", u.name, "exec", "room", "--", "ping", "-c1", "-W1", "10.10.1." + id.String()}
		return exec.CommandContext(ctx, u.sauh, ping...).Run()
	})
}

// rebootHost simulates a reboot of the host, after which only the lab's directory remains.
func (u *upLab) rebootHost() {
	u.t.Helper()
	root, err := sys.Cgroup2Root()
	if err != nil {
		u.t.Fatal(err)
	}
	all := sys.Cgroup(filepath.Join(root, "sauh-lab-"+u.name))
	err = errors.Join(all.Kill(), all.WaitEmpty(u.t.Context()), all.Remove(),
		os.Remove("/run/sauh-lab/"+u.name+".json"))
	if err != nil {
		u.t.Fatal(err)
	}
}

func (u *upLab) down() {
	u.t.Helper()
	u.lab("down")
	if _, err := os.Stat(u.path("")); !errors.Is(err, fs.ErrNotExist) {
		u.t.Errorf("the lab's directory after down: %v", err)
	}
	for i := range 4 {
		if c, err := net.Dial("tcp4", "127.0.0.1:"+strconv.Itoa(u.port+i)); err == nil {
			c.Close()
			u.t.Errorf("port %d is open after down", u.port+i)
		}
	}
}

// tryPrintedCommands runs the summary's commands, and then uses the storage of the node that was powered off.
func (u *upLab) tryPrintedCommands(storage string) {
	u.t.Helper()
	id, err := model.ParseVMID(u.find(`guest +(\d+) `))
	if err != nil {
		u.t.Fatal(err)
	}
	home, target := u.find(`runs on (n\d)`), u.find(`--to (n\d)`)
	if config := u.lab("exec n1 -- sauh vm config " + id.String()); !strings.Contains(config, "virtio0: "+storage+":") {
		u.t.Errorf("the guest's disk is not on %s:\n%s", storage, config)
	}
	u.shell(u.find(`sudo (.* vm migrate .*)`))
	if storage == "tank" {
		u.shell(strings.Replace(u.find(`(until .*)`), "sudo ", "", 1))
	}
	u.shell(u.find(`sudo (.* power n\d off)`))
	u.awaitGuest(id, slices.DeleteFunc([]string{"n1", "n2", "n3"}, func(n string) bool { return n == target })...)
	u.await("the cluster address responds", "address", func(ctx context.Context, c *client.Client) error {
		st, err := c.ClusterAddress(ctx)
		if err == nil && (st.Holder == "" || st.Holder == target) {
			err = fmt.Errorf("it is %+v", st)
		}
		return err
	})
	u.shell(u.find(`sudo (.* ha status)`))
	u.shell(u.find(`sudo (.* power n\d on)`))
	if _, err := exec.LookPath("curl"); err != nil {
		u.t.Log("curl is not installed: the last command is not run")
	} else if response := u.shell(u.find(`(echo .*\n.*)`)); !strings.Contains(response, `"ticket"`) {
		u.t.Errorf("the login returns %s", response)
	}
	u.await(storage+" is back on "+target, target, func(ctx context.Context, c *client.Client) error {
		list, err := c.Storages(ctx, target)
		if !slices.ContainsFunc(list, func(s api.StorageInfo) bool { return s.Storage == storage && s.Active }) {
			return errors.Join(err, fmt.Errorf("it has %+v", list))
		}
		st, err := c.HAStatus(ctx)
		if slices.ContainsFunc(st.Nodes, func(n api.HANodeStatus) bool { return n.State != "online" || n.Lost != "" }) {
			return fmt.Errorf("the nodes are %+v", st.Nodes)
		}
		jobs, jobsErr := c.Replications(ctx)
		for _, j := range jobs { // the old disk becomes the replica
			if j.IdleReason != "" || j.State.Synchronous.Status != model.SyncInSync {
				return fmt.Errorf("job %+v", j)
			}
		}
		return errors.Join(err, jobsErr)
	})
	// A node that has just booted is still finding out whether KVM works.
	u.await(target+" accepts the guest", home, func(ctx context.Context, c *client.Client) error {
		g, err := c.Guest(ctx, id)
		if err != nil {
			return err
		}
		check, err := c.CheckMigration(ctx, g.Node, id, api.MigrateRequest{Target: target})
		if err == nil && !check.Targets[0].Eligible {
			err = fmt.Errorf("%+v", check)
		}
		return err
	})
	u.lab(fmt.Sprintf("exec %s -- sauh vm migrate %d --to %s --online", home, id, target))
	u.awaitGuest(id, target)
}

// tryOtherJobs runs the setup for a stopped guest without a job, and for one with the job of an earlier release.
func (u *upLab) tryOtherJobs() {
	u.t.Helper()
	removeJob := func() {
		u.lab("exec n1 -- sauh ha remove vm:100")
		u.lab("exec n1 -- sauh replication remove 100-0")
		u.await("the job is removed", "n1", func(ctx context.Context, c *client.Client) error {
			jobs, err := c.Replications(ctx)
			if len(jobs) > 0 {
				return fmt.Errorf("the jobs are %+v", jobs)
			}
			return err
		})
	}
	upWithOneJob := func(want string) {
		u.up("")
		jobs := u.lab("exec n1 -- sauh replication list")
		if !strings.Contains(jobs, want) || strings.Contains(jobs, "100-1") {
			u.t.Errorf("want one job with %q:\n%s", want, jobs)
		}
	}
	removeJob()
	u.lab("exec n1 -- sauh vm stop 100")
	upWithOneJob(model.SyncInSync)
	removeJob()
	u.lab("exec n1 -- sauh replication add 100 --schedule 'every 15s' --to " + u.find(`--to (n\d)`))
	upWithOneJob("every 15s")
}

func (u *upLab) mustServeImagesAndNetworkOffline() {
	u.t.Helper()
	u.await("the catalog has the host's Debian, and the network has DHCP and NAT", "n1",
		func(ctx context.Context, c *client.Client) error {
			images, err := c.Images(ctx)
			fromHost := func(i api.Image) bool { return i.Name == "debian:13" && i.Source == "lab" }
			if !slices.ContainsFunc(images, fromHost) {
				return errors.Join(err, fmt.Errorf("the images are %+v", images))
			}
			list, err := c.Networks(ctx)
			if len(list) != 1 || list[0].Type != "vxlan" || !list[0].DHCP || !list[0].NAT {
				return errors.Join(err, fmt.Errorf("the networks are %+v", list))
			}
			return nil
		})
	for _, place := range []string{"n1", "room"} {
		if route := u.lab("exec " + place + " -- ip route show default"); route != "" {
			u.t.Errorf("%s has the route %s", place, route)
		}
	}
}

// skipWithoutDebian skips a test that launches a Debian container and logs in. It builds the template, so that no
// timeout of the test has to allow for that.
func skipWithoutDebian(t *testing.T) {
	t.Helper()
	skipWithoutLXC(t)
	err := provision.CheckPrograms(provision.Program{Name: "mmdebstrap", Package: "mmdebstrap"},
		provision.Program{Name: "ssh", Package: "openssh-client"})
	if err != nil {
		t.Skip(err)
	}
	testutil.Value(osimage.DebianTemplate(t.Context(), osimage.Options{Release: "13"}))(t)
}

// asNewUser is the start of a script. It creates a home directory with an SSH key, which the nodes see as
// /srv/nas/home, and makes the SSH programs use only that.
const asNewUser = `set -e
mkdir -p "$KEYS"
[ -e "$KEYS/id" ] || ssh-keygen -q -t ed25519 -N '' -f "$KEYS/id"
export HOME=/srv/nas/home; unset SUDO_USER SUDO_HOME SSH_AUTH_SOCK
ssh() {
	command ssh -n -F none -i "$KEYS/id" -o IdentitiesOnly=yes -o BatchMode=yes -o ConnectTimeout=15 \
		-o StrictHostKeyChecking=accept-new -o UserKnownHostsFile="$KEYS/known_hosts" "$@"
}
`

// script runs commands from the documentation in this lab, as a user with an SSH key.
func (u *upLab) script(text string) string {
	u.t.Helper()
	text = strings.ReplaceAll(text, "sudo bin/sauh lab", u.sauh+" lab --name "+u.name)
	return u.shell("KEYS=" + u.path("nas/home/.ssh") + "\n" + asNewUser + text)
}

func TestTheTutorialLaunchesDebianAndRecoversIt(t *testing.T) {
	testutil.Slow(t, "builds a cluster of its own and boots Debian twice")
	skipWithoutDebian(t)
	u := newUpLab(t, "tutorial")
	u.up("")
	page := string(testutil.Value(os.ReadFile("../../docs/tutorial/first-cluster.md"))(t))
	_, page, _ = strings.Cut(page, "## Launch Debian")
	page, _, _ = strings.Cut(page, "## Remove the cluster")
	var commands strings.Builder
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(page, -1) {
		commands.WriteString(block[1])
	}
	// The guest must also have taken its MTU and its names from DHCP.
	printed := u.script(commands.String() +
		`ssh -p 22101 root@127.0.0.1 'echo "MTU $(cat /sys/class/net/eth0/mtu)"; cat /etc/resolv.conf'`)
	for _, want := range []string{
		"web is guest 101 on node n2\nlog in with: ssh -p 22101 root@127.0.0.1\n", "Debian GNU/Linux 13",
		"\nwritten before the power cut\n", "fenced", "probe-dir 10.10.1.100, up", "MTU 1450", "private.internal",
	} {
		if !strings.Contains(printed, want) {
			t.Errorf("the commands do not print %q:\n%s", want, printed)
		}
	}
	u.awaitGuest(100, "n3")
	if status := u.lab("status"); !strings.Contains(status, "tcp port 22101 is forwarded") {
		t.Errorf("the status is\n%s", status)
	}
	u.down()
	testutil.Value(net.Listen("tcp4", "127.0.0.1:22101"))(t).Close()
}

func TestMakeUpGivesAClusterThatSurvivesPowerCycles(t *testing.T) {
	overlap(t)
	type row struct{ backend, storage string }
	// The soak sets NFS and Ceph up with the same code, and cuts the power of their nodes.
	for _, c := range firstRows(2, row{"dir", "nas"}, row{"zfs", "tank"}, row{"nfs", "nfs"}, row{"ceph", "ceph"}) {
		t.Run(c.backend, func(t *testing.T) {
			testutil.Slow(t, "builds a cluster of its own and boots its guest three times")
			u := newUpLab(t, c.backend)
			u.up("--storage " + c.backend)
			if methods := u.lab("exec n1 -- sauh ha fence list"); strings.Count(methods, "redfish") != 3 {
				t.Errorf("the fence methods are\n%s", methods)
			}
			u.tryPrintedCommands(c.storage)
			u.rebootHost()
			u.up("")
			u.mustServeImagesAndNetworkOffline()
			if guest := u.find(`guest +(\d+ \S+)`); guest != "100 (probe-"+c.backend+")" {
				t.Errorf("after a reboot of the host the guest is %s", guest)
			}
			if c.backend == "zfs" {
				u.tryOtherJobs()
			}
			u.down()
		})
	}
}

func TestMakeUpCompletesWhatExistsAndKeepsTheUsersWork(t *testing.T) {
	testutil.Slow(t, "builds a cluster of its own and boots two guests")
	u := newUpLab(t, "again")
	u.lab("up")
	u.up("")
	if fi, err := os.Stat(u.path("setup/quickstart.json")); err != nil || fi.Mode().Perm() != 0o600 {
		t.Errorf("the file with the password: %v, %v", fi, err)
	}
	u.lab("exec n1 -- sauh vm create 101 --name mine --memory 64 --virtio0 nas:1")
	userConfig := u.lab("exec n1 -- sauh vm config 101")
	u.lab("exec n1 -- sauh ha fence remove n2-bmc")
	u.lab("exec n1 -- sauh ha remove vm:100")
	withContainer := provision.CheckContainers() == nil
	if withContainer {
		if got := u.find(`CT +(.*)`); got != "140 (probe-ct), a container, is on n1 under HA, at 10.10.1.140" {
			t.Errorf("the summary has the container %s", got)
		}
		u.lab("exec n1 -- sauh ha remove ct:140")
		u.lab("exec n1 -- sauh ct stop 140")
	}
	u.lab("bmc n2 dead")
	u.lab("power n3 off")
	u.lab("link n3 all down")
	u.lab("partition n3 n1,n2")
	u.up("")
	u.awaitGuest(100, "n1")
	if withContainer {
		u.awaitGuest(140, "n1")
		if list := u.lab("exec n1 -- sauh ct list"); strings.Count(list, "probe-ct") != 1 {
			t.Errorf("the containers are\n%s", list)
		}
	}
	if methods := u.lab("exec n1 -- sauh ha fence list"); strings.Count(methods, " tested ") != 3 {
		t.Errorf("the fence methods are\n%s", methods)
	}
	u.up("--storage nfs")
	if guest := u.find(`guest +(\d+ \S+)`); guest != "102 (probe-nfs)" {
		t.Errorf("the guest on the added storage is %s", guest)
	}
	if now := u.lab("exec n3 -- sauh vm config 101"); now != userConfig {
		t.Errorf("the user's guest changed from\n%s\nto\n%s", userConfig, now)
	}
	u.port++ // a range that overlaps the lab's own
	u.up("")
	if want := fmt.Sprintf("https://127.0.0.1:%d", u.port+2); !strings.Contains(u.summary, want) {
		t.Errorf("after a change of ports the summary lacks %s:\n%s", want, u.summary)
	}
	u.down()
}
