//go:build lab && clients

package labtest

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
)

// The third-party suites assume a single node named pve at 127.0.0.1, and this root password.
const suitePassword = "Enter123!"

// suite is a package of third-party tests for Proxmox VE, or of our tests that use third-party libraries.
type suite struct {
	pkg  string
	skip string // a regular expression: docs/how-to/clients.md says why
}

func suites() []suite {
	const telmate = "github.com/Telmate/proxmox-api-go/test/api/"
	const telmateCLI = "github.com/Telmate/proxmox-api-go/test/cli/"
	return []suite{
		{telmate + "Connection", ""},
		{telmate + "Authentication", ""},
		{telmate + "ApiToken", ""},
		{telmate + "User", ""},
		{telmate + "Group", ""},
		{telmate + "Pool", ""},
		{telmate + "Snapshot", ""},
		{telmate + "Lxc", ""},
		{telmateCLI + "Nodes", ""},
		{telmateCLI + "Users", "^Test_User_[01]_|_Cleanup$"},
		{telmateCLI + "Group", "^Test_Group_[01]_|_Cleanup$|_Get_Members_"},
		{
			telmateCLI + "Storage",
			"^Test_Storage_(LVM|NFS)_(0_|.*_Full$)|^Test_Storage_(CephFS|GlusterFS|ISCSI|PBS|RBD|SMB|ZFSoverISCSI)_",
		},
		{
			"github.com/luthermonson/go-proxmox/tests/integration",
			"^(TestNode_Appliances|TestNode_DownloadAppliance|TestNode_TermProxy|TestNode_VncProxy)$",
		},
		{".", ""},
	}
}

// TestThirdPartyClients runs the suites on the node itself, because they connect to localhost.
func TestThirdPartyClients(t *testing.T) {
	r := fresh(t, "clients", 1)
	r.Must("n1", "cluster create clients --node-name pve")
	r.onNode("chpasswd <<<root:" + suitePassword)
	r.onNode("mkdir -p /var/lib/vz /var/lib/vz2 /var/lib/vz3")
	r.Must("n1", "storage add dir local --path /var/lib/vz --content images,iso,import,snippets,rootdir,vztmpl")
	r.Must("n1", "storage add dir other-storage --path /var/lib/vz2")
	r.Must("n1", "storage add dir local-lvm --path /var/lib/vz3 --content rootdir")
	r.provideAlpineTemplate()
	r.Eventually("the node has detected its accelerator", waitTimeout, func() error {
		in, err := r.API("n1").NodeInfo(r.ctx(waitTimeout), "pve")
		if err == nil && in.Accel == "" {
			err = errors.New(in.AccelReason)
		}
		return err
	})
	r.Must("n1", "vm create 900 --name display --memory 64 --start") // a suite connects to its display
	t.Run("OpenTofu", r.runOpenTofu)
	for _, s := range suites() {
		t.Run(s.pkg, func(t *testing.T) { r.runSuite(t, s) })
	}
}

// provideAlpineTemplate stores the template of the probe container (the lab's test container) under the name of the
// Alpine template, which the suites cannot download.
func (r *testLab) provideAlpineTemplate() {
	r.t.Helper()
	guest := testutil.Value(binary("SAUH_GUEST_BIN", "sauh-guest"))(r.t)
	template := testutil.Value(image.Template(r.t.Context(), image.Options{Guest: guest}))(r.t)
	content := testutil.Value(os.ReadFile(template))(r.t)
	testutil.Must(r.t, os.WriteFile(filepath.Join(r.NAS(), "probe.tar.gz"), content, 0o600))
	r.onNode("mkdir -p /var/lib/vz/template/cache && zcat /srv/nas/probe.tar.gz | " +
		"xz -0 >/var/lib/vz/template/cache/alpine-3.21-default_20241217_amd64.tar.xz")
}

// onNode runs a shell command on the node.
func (r *testLab) onNode(line string) {
	r.t.Helper()
	if out, err := r.Exec(r.t.Context(), "n1", "bash", "-c", line).CombinedOutput(); err != nil {
		r.t.Fatalf("%s: %v\n%s", line, err, out)
	}
}

// runSuite builds a suite's tests on the host and runs them on the node.
func (r *testLab) runSuite(t *testing.T, s suite) {
	name := strings.ReplaceAll(strings.Trim(s.pkg, "."), "/", "-") + ".test"
	build := exec.CommandContext(t.Context(), "go", "test", "-tags", "clients",
		"-c", "-o", filepath.Join(r.NAS(), name), s.pkg)
	build.Dir = filepath.Join("..", "clients")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	line := []string{
		"env", "PROXMOX_URL=https://127.0.0.1:8006/api2/json", "PROXMOX_USERNAME=root@pam",
		"PROXMOX_PASSWORD=" + suitePassword,
		"PROXMOX_NODE_NAME=pve", "PROXMOX_NODE_STORAGE=local", "PROXMOX_VNC_VMID=900",
		"/srv/nas/" + name, "-test.v", "-test.parallel", "1", "-test.timeout", "20m",
	}
	if s.skip != "" {
		line = append(line, "-test.skip", s.skip)
	}
	out, err := r.Exec(t.Context(), "n1", line...).CombinedOutput()
	for result := range strings.Lines(string(out)) {
		if strings.HasPrefix(result, "--- ") {
			t.Log(strings.TrimSpace(result))
		}
	}
	if err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
