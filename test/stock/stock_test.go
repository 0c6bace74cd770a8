//go:build lab

package stock

import (
	"context"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/system"
	"sauh.dev/sauh/internal/testutil"
)

// interrupted is cancelled at the first signal. The commands in the root file systems get that signal too, and the
// tests then clean up.
var interrupted, _ = signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)

// machine is the directory of a root file system.
type machine string

func newMachine(t *testing.T, suite string) machine {
	t.Helper()
	testutil.Must(t, interrupted.Err())
	// The root file systems share the host's cgroups, so `make down` in one would remove the host's lab (its test
	// cluster).
	cgroups := testutil.Value(sys.Cgroup2Root())(t)
	if _, err := os.Stat(filepath.Join(string(cgroups), "sauh-lab-"+lab.DefaultName)); err == nil {
		t.Fatal("these tests start the lab of `make up`, which is running: remove it with `sudo make down`")
	}
	m := machine(testutil.Value(os.MkdirTemp("/var/tmp", "sauh-"+suite+"-"))(t))
	t.Cleanup(func() {
		if out, err := m.command("sudo make down").CombinedOutput(); err != nil {
			t.Errorf("make down: %v\n%s", err, out)
		}
		if t.Failed() && interrupted.Err() == nil {
			t.Logf("the root is kept; to look at it: sudo test/stock/root.sh enter %s bash", m)
			return
		}
		testutil.Must(t, os.RemoveAll(string(m)))
	})
	if out, err := exec.Command("./root.sh", "create", string(m), suite).CombinedOutput(); err != nil {
		t.Fatalf("create the root: %v\n%s", err, out)
	}
	m.run(t, "for program in go node gcc curl; do if command -v $program; then exit 1; fi; done")
	return m
}

func (m machine) command(script string) *exec.Cmd {
	const timeout = "2h"
	// no test downloads images from their publishers
	script = strings.ReplaceAll(script, "sudo make up", "sudo make up IMAGES=build")
	return exec.Command("timeout", "--foreground", timeout, "./root.sh", "enter", string(m), script)
}

// run runs a script that must succeed and print all of want. It returns the duration.
func (m machine) run(t *testing.T, script string, want ...string) time.Duration {
	t.Helper()
	testutil.Must(t, interrupted.Err())
	began := time.Now()
	out, err := m.command(script).CombinedOutput()
	took := time.Since(began)
	t.Logf("%v: %s\n%s", took.Round(time.Second), script, out)
	if err != nil {
		t.Fatalf("%s: %v", script, err)
	}
	for _, text := range want {
		if !strings.Contains(string(out), text) {
			t.Errorf("the output of %q lacks %q", script, text)
		}
	}
	return took
}

// followTutorial runs all commands of the tutorial, from `make up` to `make down`.
func (m machine) followTutorial(t *testing.T, want ...string) {
	t.Helper()
	page := testutil.Value(os.ReadFile("../../docs/tutorial/first-cluster.md"))(t)
	var script strings.Builder
	script.WriteString(`[ -e ~/.ssh/id_ed25519 ] || ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
		printf 'BatchMode yes\nStrictHostKeyChecking accept-new\n' >~/.ssh/config; chmod 600 ~/.ssh/config
		`)
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllSubmatch(page, -1) {
		script.Write(block[1])
	}
	m.run(t, script.String(), append(want, "The cluster is ready", "Debian GNU/Linux 13",
		"written before the power cut",
		"fenced", "probe-dir 10.10.1.100, up")...)
}

// firstRun returns the durations of `make up` and `make test`.
func (m machine) firstRun(t *testing.T) (up, test time.Duration) {
	t.Helper()
	m.run(t,
		"ls /etc/apt/sources.list* /etc/init.d /usr/lib/systemd/system >/tmp/before; cat /etc/sub?id >>/tmp/before")
	up = m.run(t, "sudo make up", "setup: downloading go1.", "setup: creating a Debian 13 system",
		"The cluster is ready")
	m.followTutorial(t)
	test = m.run(t, "sudo CI=true make test", "core lab tests: ", " 0 failed, ")
	m.run(t, `test ! -e /usr/bin/qemu-img
		{ ls /etc/apt/sources.list* /etc/init.d /usr/lib/systemd/system; cat /etc/sub?id; } | diff /tmp/before -`)
	return up, test
}

func TestStockDebian12(t *testing.T) {
	m := newMachine(t, "bookworm")
	m.firstRun(t)
	t.Run("KernelWithoutNftablesForBridges", m.asWSL2)
	t.Run("UnprivilegedContainer", m.unprivileged)
	t.Run("WithoutRoot", m.withoutRoot)
}

func TestStockDebian13(t *testing.T) {
	m := newMachine(t, "trixie")
	m.firstRun(t)
	m.run(t, "sudo make distclean; sudo test ! -e /var/cache/sauh -a ! -e /var/lib/sauh-lab -a ! -e /root/.cache/sauh")
}

func (m machine) asWSL2(t *testing.T) {
	// An imitation of WSL2: nft refuses the bridge family, and the kernel's configuration lacks it.
	const nft = `#!/bin/sh
file=$(mktemp); trap 'rm $file' EXIT
case $* in *'-f -') cat >$file ;; *-f*) for last; do :; done; cat $last >$file ;; esac
if { echo "$*"; cat $file; } | grep -Eq 'tables? bridge'; then echo 'Error: Operation not supported' >&2; exit 1; fi
case $* in *'-f -') set -- -f $file ;; esac
/usr/sbin/nft.real "$@"
`
	const path = system.Dir + "/usr/sbin/nft"
	m.run(t, "sudo mv "+path+" "+path+`.real
			printf 'CONFIG_%s=y\n' NF_TABLES_NETDEV NETFILTER_EGRESS BLK_DEV_LOOP VXLAN |
				sudo tee /boot/config-$(uname -r)`)
	defer m.run(t, "sudo mv "+path+".real "+path+"; sudo rm /boot/config-$(uname -r)")
	testutil.Must(t, os.WriteFile(string(m)+path, []byte(nft), 0o755))
	m.followTutorial(t, "firewalls do not work", "no Multipath TCP")
	m.run(t, "sudo make demo", "firewalls do not work")
}

func (m machine) unprivileged(t *testing.T) {
	const docker = "-all,+chown,+dac_override,+fowner,+fsetid,+kill,+setgid,+setuid,+setpcap,+net_bind_service," +
		"+net_raw,+sys_chroot,+mknod,+audit_write,+setfcap" // its default capabilities
	m.run(t, "sudo setpriv --bounding-set="+docker+" make test",
		"core lab tests, because root cannot create namespaces")
}

func (m machine) withoutRoot(t *testing.T) {
	m.run(t, "mkdir -p ~/.cache; sudo mv /root/.cache/go-build ~/.cache; sudo chown -R user: ~/.cache") // saves minutes
	m.run(t, "make test", "setup: downloading go1.", "core lab tests, because the lab needs root")
}
