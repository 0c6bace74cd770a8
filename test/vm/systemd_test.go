//go:build lab && os

package vmtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/iso9660"
	"sauh.dev/sauh/internal/vm/osimage"
)

// installScript follows the README on a new machine, and prints the node's status then and after a reboot.
const installScript = `#!/bin/sh
install -D /mnt/sauh /usr/local/bin/sauh
cp /mnt/*.service /etc/systemd/system/
mkdir -p /etc/sauh /var/log/journal /etc/systemd/system/sauh-guard.service.d
systemctl restart systemd-journald
echo '{"node":"n1","mgmt":"10.9.1.1","cluster":"10.9.2.1","bridge":"vmbr0"}' > /etc/sauh/agent.json
printf '[Service]\nExecStart=\nExecStart=/usr/local/bin/sauh guard --watchdog none\n' > /etc/systemd/system/sauh-guard.service.d/watchdog.conf
systemctl daemon-reload
systemctl enable --now sauh-guard sauh-agent sauh-drain
for i in $(seq 600); do test -S /run/sauh/api.sock && break; sleep 1; done
sauh cluster create demo
cat > /usr/local/bin/said <<'END'
echo "$1 units:" $(systemctl is-active sauh-guard sauh-agent sauh-drain)
for i in $(seq 600); do sauh cluster status --output json | grep -q '"quorate": *true' && break; sleep 1; done
echo "$1 cluster:" $(sauh cluster status)
END
sh /usr/local/bin/said first
systemctl restart sauh-agent
sh /usr/local/bin/said restarted
cat > /var/lib/cloud/scripts/per-boot/said <<'END'
#!/bin/sh
exec > /dev/ttyS1 2>&1
sh /usr/local/bin/said second
echo "ends:" $(sauh task list)
systemctl poweroff
END
chmod +x /var/lib/cloud/scripts/per-boot/said
systemctl reboot
`

// After the binary and the units are installed, a Debian 13 machine with systemd is a node that survives a reboot.
func TestSystemdStartsAndCleanlyStopsANode(t *testing.T) {
	disk, err := osimage.Debian(t.Context(), osimage.Options{Release: "13"})
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	run := func(name string, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", name, err, out)
		}
	}
	program, own, seed := filepath.Join(dir, "sauh"), filepath.Join(dir, "disk.qcow2"), filepath.Join(dir, "seed.iso")
	run("go", "build", "-trimpath", "-buildvcs=false", "-ldflags=-s -w", "-o", program, "sauh.dev/sauh/cmd/sauh")
	run("qemu-img", "create", "-q", "-f", "qcow2", "-b", disk, "-F", "qcow2", own, "4G")
	files := []iso9660.File{
		{Path: "meta-data", Data: []byte("instance-id: n1\nlocal-hostname: n1\n")},
		{
			Path: "user-data",
			Data: []byte("#cloud-config\npackage_update: false\nruncmd:\n- [sh, -c, 'mkdir -p /mnt; " +
				"mount -o ro /dev/disk/by-label/cidata /mnt; sh /mnt/install > /dev/ttyS1 2>&1']\n"),
		},
		{Path: "network-config", Data: []byte("version: 2\nethernets:\n" +
			"  a: {match: {macaddress: '52:54:00:09:01:01'}, addresses: [10.9.1.1/24]}\n  b: {match: {macaddress: " +
			"'52:54:00:09:02:01'}, addresses: [10.9.2.1/24]}\n")},
		{Path: "install", Data: []byte(installScript)},
	}
	units, err := filepath.Glob("../../packaging/systemd/*.service")
	if err != nil || len(units) == 0 {
		t.Fatal("there are no units", err)
	}
	for _, path := range append(units, program) {
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, iso9660.File{Path: filepath.Base(path), Data: data})
	}
	image, err := iso9660.Image("cidata", files)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(seed, image, 0o600); err != nil {
		t.Fatal(err)
	}
	// The scripts write to a serial port of their own: the console's getty hangs up its port when it starts.
	output := filepath.Join(dir, "ttyS1")
	t.Cleanup(func() { // also after a timeout
		if text, err := os.ReadFile(output); err == nil {
			t.Logf("%s", text)
		}
	})
	machine(t, 45*time.Minute, "-chardev", "file,id=scripts,path="+output,
		"-device", "isa-serial,index=1,chardev=scripts",
		"-m", "1024", "-smp", "2", "-drive", "if=virtio,file="+own,
		"-drive", "if=virtio,format=raw,readonly=on,file="+seed,
		"-netdev", "user,id=a,restrict=on", "-device", "virtio-net-pci,netdev=a,mac=52:54:00:09:01:01",
		"-netdev", "user,id=b,restrict=on", "-device", "virtio-net-pci,netdev=b,mac=52:54:00:09:02:01")
	printed, err := os.ReadFile(output)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"first units: active active active", "restarted units: active active active",
		"second units: active active active", "second cluster: Cluster: demo", ":nodereboot:n1:root@pam: OK",
	} {
		if !strings.Contains(string(printed), want) {
			t.Errorf("the machine never printed %q", want)
		}
	}
}

// machine runs a VM until it powers itself off, and logs its console.
func machine(t *testing.T, within time.Duration, options ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "qemu-system-x86_64", append(options,
		"-accel", "tcg,thread=multi", "-machine", "pc", "-nodefaults", "-no-user-config", "-display", "none",
		"-serial", "stdio")...)
	stop := time.AfterFunc(within, func() { _ = cmd.Process.Kill() })
	defer stop.Stop()
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Fatalf("the machine did not power itself off within %v: %v", within, err)
	}
}
