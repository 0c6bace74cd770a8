//go:build lab && machines

package machines

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"sauh.dev/sauh/internal/testutil"
)

// debianContainerRunsOnLVM tests a container with systemd where the lab lacks AppArmor, lxcfs, device-mapper, and the
// capability to grow a mounted file system.
func debianContainerRunsOnLVM(s *site) {
	const leased = mgmtNetwork + "202"
	c := container{s.nodes[0], 202}
	template := filepath.Join(s.dir, "debian.tar.zst")
	hostWithNetwork(s.t, repository+"/bin/sauh", "image", "build", "debian", "--container", "--out", template)
	s.serveDHCP(leased)
	c.run(aptInstall + "lvm2 thin-provisioning-tools lxcfs")
	c.run("systemctl start sauh-agent") // as after an installation together with Sauh, this starts lxcfs
	c.run("sauh disk lvm create thick /dev/vdb --add-storage; sauh disk lvmthin create thin /dev/vdc --add-storage")
	c.run("sauh storage upload local " + s.copyToShare(template) + " --content vztmpl")
	c.run("sauh ct create 202 local:vztmpl/debian.tar.zst --storage thin --disk 1 --memory 256 --ip dhcp --start")
	c.awaitSystemd()
	s.ping(mgmtBridge, leased)
	c.want("grep MemTotal /proc/meminfo", " 262144 kB")

	c.want("echo before >/root/data && echo written", "written")
	c.run("sauh ct snapshot 202 one")
	c.want("echo after >/root/data && echo written", "written")
	c.run("sauh ct shutdown 202 --timeout 5m; sauh ct rollback 202 one; sauh ct set 202 --mp0 thick:1,mp=/srv")
	c.run("sauh ct start 202")
	c.awaitSystemd()
	c.want("cat /root/data", "before")
	for volume, path := range map[string]string{"rootfs": "/", "mp0": "/srv"} {
		c.run("sauh ct resize 202 " + volume + " 3G")
		c.want("df -BG --output=size "+path, "3G")
	}
	c.run("sauh ct shutdown 202 --timeout 5m; sauh ct destroy 202")
	if left := c.run("lvs --noheadings -o name | grep -e -202- || true"); left != "" {
		s.t.Errorf("volumes are left: %s", left)
	}
}

func (c container) awaitSystemd() {
	c.t.Helper()
	c.until("systemd to boot", fmt.Sprintf(
		"sauh ct exec %d -- systemctl is-system-running --wait </dev/null | grep -e running -e degraded", c.id))
	c.want(`echo "failed: [$(systemctl --failed --no-legend)]"`, "failed: []")
}

// serveDHCP offers one address in the management network.
func (s *site) serveDHCP(address string) {
	config := filepath.Join(s.dir, "udhcpd.conf")
	testutil.Must(s.t, os.WriteFile(config, fmt.Appendf(nil,
		"interface %s\nstart %s\nend %[2]s\nmax_leases 1\nlease_file /dev/null\noption subnet 255.255.255.0\n",
		mgmtBridge, address), 0o644))
	server := exec.CommandContext(s.t.Context(), "busybox", "udhcpd", "-f", config)
	testutil.Must(s.t, server.Start())
	s.undo = append(s.undo, func() { _ = server.Wait() }) // the test's context has ended it
}
