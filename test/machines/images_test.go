//go:build lab && machines

package machines

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

const (
	repository = "../.."
	cacheDir   = "/var/cache/sauh/machines"

	// aptInstall is the manual's command, without the confirmation.
	aptInstall = "apt install --yes --no-install-recommends "
	// toleratingErrors follows sauh init: on an overloaded host, its doctor can find the disk unresponsive.
	toleratingErrors = " || test $? = 3"
)

// debianPackage returns the package that `make deb` wrote.
func debianPackage(t *testing.T) string {
	t.Helper()
	version := strings.TrimSpace(read(t, repository+"/VERSION"))
	path := testutil.Value(filepath.Abs(fmt.Sprintf("%s/out/sauh_%s_amd64.deb", repository, version)))(t)
	if _, err := os.Stat(path); err != nil {
		t.Fatalf("%v: run make deb", err)
	}
	return path
}

func read(t *testing.T, path string) string {
	t.Helper()
	return string(testutil.Value(os.ReadFile(path))(t))
}

// cached returns the directory that build fills for these inputs, and deletes those built for other inputs.
func cached(t *testing.T, name string, inputs []string, build func(dir string)) string {
	t.Helper()
	sum := sha256.Sum256([]byte(strings.Join(inputs, "\x00")))
	dir := fmt.Sprintf("%s/%s-%x", cacheDir, name, sum[:6])
	complete := filepath.Join(dir, "complete")
	if _, err := os.Stat(complete); err == nil {
		return dir
	}
	for _, old := range testutil.Value(filepath.Glob(cacheDir + "/" + name + "-*"))(t) {
		testutil.Must(t, os.RemoveAll(old))
	}
	testutil.Must(t, os.MkdirAll(dir, 0o755))
	step(t, "building %s", dir)
	build(dir)
	testutil.Must(t, os.WriteFile(complete, nil, 0o644))
	return dir
}

// stockImage returns the directory with the disk, kernel and initrd of a Debian 13 that has never booted.
func stockImage(t *testing.T) string {
	t.Helper()
	deb := debianPackage(t)
	dependencies := host(t, "dpkg-deb", "--field", deb, "Pre-Depends", "Depends")
	script := testutil.Value(filepath.Abs("image.sh"))(t)
	return cached(t, "stock", []string{read(t, script), dependencies}, func(dir string) {
		hostWithNetwork(t, "sh", script, deb, dir)
	})
}

// preparedDisk returns a disk on which the package was installed and purged again, so that it has the dependencies.
// Unpacking those takes minutes of emulation, and would be the same on every node.
func preparedDisk(t *testing.T) string {
	t.Helper()
	stock := stockImage(t)
	dir := cached(t, "prepared", []string{stock}, func(dir string) {
		mustRunSubtest(t, "prepare", func(t *testing.T) {
			s := newSite(t)
			m := s.addNode(1, stock+"/disk.raw", dir)
			m.boot()
			m.setIdentity()
			m.run(aptInstall + s.copyToShare(debianPackage(t)))
			// The package replaces ifupdown, which must not cut off an administrator who installs it over SSH.
			s.ping(mgmtBridge, m.mgmt())
			m.reboot()
			m.until("the management address to be back after a reboot", "ip -br address | grep -F "+m.mgmt())
			m.run(aptInstall + "nfs-common; dpkg --purge sauh")
			m.run(`sed -i '/primary/,$d' /etc/network/interfaces; echo debian >/etc/hostname
: >/etc/machine-id; rm -rf /var/log/journal/*`)
			m.powerOff()
		})
	})
	return dir + "/n1.qcow2"
}

// clusterDisks returns the directory with the disks of three nodes that form a cluster, set up as the manual says.
func clusterDisks(t *testing.T) string {
	t.Helper()
	prepared, deb := preparedDisk(t), debianPackage(t)
	return cached(t, "cluster", []string{prepared, read(t, deb)}, func(dir string) {
		mustRunSubtest(t, "install", func(t *testing.T) {
			s := newSite(t)
			for i := 1; i <= nodeCount; i++ {
				s.addNode(i, prepared, dir).boot()
			}
			install(s, s.copyToShare(deb))
			forEach(s.nodes, (*machine).powerOff)
		})
	})
}

func install(s *site, deb string) {
	forEach(s.nodes, func(m *machine) {
		m.setIdentity()
		m.run(aptInstall + deb)
		init := fmt.Sprintf("sauh init --yes --node %s --mgmt %s --cluster %s/24 --cluster-nic %s",
			m.name, m.mgmt(), m.cluster(), clusterNIC)
		m.t.Log(m.run(init + toleratingErrors))
		const files = "cat /etc/network/interfaces /etc/hosts /etc/sauh/agent.json"
		before := m.run(files)
		m.run(init + toleratingErrors)
		if after := m.run(files); after != before {
			m.t.Errorf("%s: a second sauh init changed\n%s\nto\n%s", m.name, before, after)
		}
	})
	s.nodes[0].run("sauh cluster create test --ha-profile slow")
	for _, m := range s.nodes[1:] {
		key := s.nodes[0].run("sauh cluster key")
		m.run("sauh cluster join - <<'KEY'\n" + key + "\nKEY")
	}
	s.awaitCluster()
}

// mustRunSubtest runs f as a subtest, so that its machines are gone afterwards, and stops t if it fails.
func mustRunSubtest(t *testing.T, name string, f func(t *testing.T)) {
	t.Helper()
	if !t.Run(name, f) {
		t.FailNow()
	}
}
