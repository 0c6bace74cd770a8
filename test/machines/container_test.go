//go:build lab && machines

package machines

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
)

// containerIsLimitedAndConfined tests what the lab cannot: the cgroup controllers and AppArmor.
func containerIsLimitedAndConfined(t *testing.T) {
	template := testutil.Value(image.Template(t.Context(), image.Options{Guest: repository + "/bin/sauh-guest"}))(t)
	s := startCluster(t)
	m := s.nodes[0]
	if _, err := m.try("ip link show lxcbr0"); err == nil {
		t.Error("the package has added LXC's bridge")
	}
	m.run("sauh storage upload local " + s.copyToShare(template) + " --name probe.tar.gz")
	create := func(id int, options string) container {
		m.run(fmt.Sprintf("sauh pct create %d local:vztmpl/probe.tar.gz --rootfs local:1 --memory 128 --swap 0 "+
			"--cores 1 --net0 name=eth0,bridge=vmbr0,ip=%s%[1]d/24 %[3]s --start 1", id, mgmtNetwork, options))
		s.ping(mgmtBridge, fmt.Sprint(mgmtNetwork, id))
		return container{m, id}
	}
	c := create(200, "--cpulimit 0.25")
	c.wantCPULimit()
	c.wantMemoryLimit()
	c.wantProcessLimit()
	c.wantConfinement()
	c.want("cat /proc/1/uid_map", "100000")
	c.wantVolumeChangesAndFaults()

	// A privileged container has the capabilities for these operations, so only the confinement can stop them.
	privileged := create(201, "--unprivileged 0")
	privileged.wantConfinement()
	privileged.want("mount -t debugfs none /mnt", "denied")
	m.until("AppArmor to log the denial", `journalctl -b | grep 'apparmor="DENIED".*profile="lxc-201.*debugfs'`)
	privileged.want("mount -t tmpfs none /mnt && umount -f /mnt", "denied") // LXC's filter rejects forced unmounts
	privileged.want("umount /mnt && echo unmounted", "unmounted")

	m.run("sauh ct shutdown 200 && sauh ct shutdown 201")
	m.until("the loop devices and cgroups to be gone", `test -z "$(losetup -a)" && test ! -e `+c.cgroup())
	debianContainerRunsOnLVM(s)
}

type container struct {
	*machine
	id int
}

// cgroup holds the container's limits.
func (c container) cgroup() string { return fmt.Sprintf("/sys/fs/cgroup/sauh/guests/%d/ct", c.id) }

// exec returns the output of a script without single quotes, whether or not it succeeds.
func (c container) exec(script string) string {
	c.t.Helper()
	return c.run(fmt.Sprintf("sauh ct exec %d -- sh -c '%s' </dev/null 2>&1 || true", c.id, script))
}

func (c container) want(script, part string) {
	c.t.Helper()
	if got := c.exec(script); !strings.Contains(got, part) {
		c.t.Errorf("container %d: %s prints %q, want %q", c.id, script, got, part)
	}
}

// counter returns a value from a cgroup file with keys, such as cpu.stat.
func (c container) counter(file, key string) int {
	c.t.Helper()
	text := c.run(fmt.Sprintf(`awk '$1 == "%s" { print $2 }' %s/%s`, key, c.cgroup(), file))
	return testutil.Value(strconv.Atoi(text))(c.t)
}

// wantVolumeChangesAndFaults covers what depends on the kernel's version or on capabilities that a lab may lack.
func (c container) wantVolumeChangesAndFaults() {
	c.run("mkdir /srv/small && mount -t tmpfs -o size=64m small /srv/small && " +
		"sauh storage add dir small --path /srv/small --content rootdir --nodes $(hostname)")
	c.run(fmt.Sprintf("sauh pct set %d --mp0 small:0.03125,mp=/data && sauh pct resize %[1]d mp0 56M", c.id))
	c.want("dd if=/dev/zero of=/data/large bs=1M count=36 conv=fsync && rm /data/large && echo grown", "grown")
	c.run(fmt.Sprintf("sauh pct fstrim %d; dd if=/dev/zero of=/srv/small/rest bs=64k 2>/dev/null || true", c.id))
	c.exec("(dd if=/dev/urandom of=/data/held bs=1M count=8 conv=fsync && touch /done) >/dev/null 2>&1 &")
	c.until("the write to be held", "sauh ct list | grep io-error")
	c.run("rm /srv/small/rest")
	c.until("the write to succeed", fmt.Sprintf("sauh ct exec %d -- test -e /done </dev/null", c.id))
	c.run(`for fs in /sys/fs/ext4/loop*; do echo test >$fs/trigger_fs_error; done`)
	c.until("the file system to be read-only", "sauh ct list | grep read-only")
	c.run(fmt.Sprintf("sauh ct reboot %d", c.id))
	c.want("touch /data/file && stat -c %s /data/held", "8388608")
}

func (c container) wantCPULimit() {
	c.want("echo CPUs=$(nproc)", "CPUs=1")
	usage, periods := c.counter("cpu.stat", "usage_usec"), c.counter("cpu.stat", "nr_periods")
	c.exec(`timeout 20 sh -c "while :; do :; done"`)
	usage, periods = c.counter("cpu.stat", "usage_usec")-usage, c.counter("cpu.stat", "nr_periods")-periods
	const periodMicroseconds = 100_000
	share := float64(usage) / float64(max(periods, 1)*periodMicroseconds)
	if throttled := c.counter("cpu.stat", "nr_throttled"); share > 0.3 || throttled == 0 {
		c.t.Errorf("a busy loop got %.2f CPUs and was throttled %d times, want at most 0.25", share, throttled)
	}
}

func (c container) wantMemoryLimit() {
	c.want("dd if=/dev/zero of=/dev/null bs=32M count=1; echo status=$?", "status=0")
	c.want("dd if=/dev/zero of=/dev/null bs=256M count=1; echo status=$?", "status=137")
	if c.counter("memory.events", "oom_kill") == 0 {
		c.t.Error("the container's memory limit killed no process")
	}
}

// wantProcessLimit lowers the limit, because an emulated machine takes too long to reach the default.
func (c container) wantProcessLimit() {
	file := c.cgroup() + "/lxc/pids.max"
	limit := c.run("cat " + file)
	if limit != "32768" {
		c.t.Errorf("the process limit is %s", limit)
	}
	c.run("echo 64 >" + file)
	c.want("echo max >/sys/fs/cgroup/pids.max; for i in $(seq 100); do sleep 30 >/dev/null 2>&1 & done", "can't fork")
	c.run("echo " + limit + " >" + file)
}

func (c container) wantConfinement() {
	for _, pid := range []string{"1", "self"} { // init, and a command of sauh ct exec
		c.want("grep Seccomp: /proc/"+pid+"/status", "Seccomp:\t2")
	}
	// The container has its own AppArmor namespace, so only the node sees the profile.
	c.want("setsid sleep 999 >/dev/null 2>&1 & echo started", "started")
	labels := c.run("for pid in $(find " + c.cgroup() + " -name cgroup.procs -exec cat {} +); do " +
		"echo $(cat /proc/$pid/comm /proc/$pid/attr/current || true); done")
	for _, program := range []string{"init", "sleep"} {
		if !regexp.MustCompile(fmt.Sprintf(`(?m)^%s lxc-%d_.*\((enforce|mixed)\)$`, program, c.id)).
			MatchString(labels) {
			c.t.Errorf("%s is not confined by the container's AppArmor profile:\n%s", program, labels)
		}
	}
}
