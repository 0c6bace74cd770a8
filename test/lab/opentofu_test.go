//go:build lab && clients

package labtest

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
)

// tofuConfig uses the provider that test/clients/go.mod pins, so that OpenTofu downloads nothing.
const tofuConfig = `provider_installation {
  dev_overrides {
    "bpg/proxmox" = "/srv/nas/tofu"
  }
}
`

// runOpenTofu creates, updates and destroys the container of test/clients/container.tf. No step may leave drift.
func (r *testLab) runOpenTofu(t *testing.T) {
	cache := cmp.Or(os.Getenv("SAUH_CACHE"), filepath.Join(testutil.Value(os.UserCacheDir())(t), "sauh"))
	program, err := exec.LookPath("tofu")
	if err != nil {
		if program, err = exec.LookPath(filepath.Join(cache, "opentofu/bin/tofu")); err != nil {
			t.Skip("OpenTofu is not installed; run `sudo make setup-full`")
		}
	}
	dir := filepath.Join(r.NAS(), "tofu")
	testutil.Must(t, errors.Join(os.Mkdir(dir, 0o755), image.Copy(dir+"/tofu", program), os.Chmod(dir+"/tofu", 0o755),
		image.Copy(dir+"/main.tf", "../clients/container.tf"), os.WriteFile(dir+"/tofurc", []byte(tofuConfig), 0o644)))
	build := exec.CommandContext(t.Context(), "go", "build", "-o", dir, "github.com/bpg/terraform-provider-proxmox")
	build.Dir, build.Env = filepath.Join("..", "clients"), append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the provider: %v\n%s", err, out)
	}
	run := func(line string, want ...string) {
		t.Helper()
		const setUp = "cd /srv/nas/tofu; export TF_CLI_CONFIG_FILE=tofurc TF_CLI_ARGS='-no-color -input=false' " +
			"PROXMOX_VE_PASSWORD='" + suitePassword + "'; "
		out, err := r.Exec(t.Context(), "n1", "bash", "-c", setUp+line).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", line, err, out)
		}
		for _, pattern := range want {
			if !regexp.MustCompile("(?m)" + pattern).Match(out) {
				t.Fatalf("%s: the output does not match %q:\n%s", line, pattern, out)
			}
		}
	}
	apply := func(size, memory int, started bool, result string) {
		t.Helper()
		vars := fmt.Sprintf(" -var size=%d -var memory=%d -var started=%t", size, memory, started)
		run("./tofu apply -auto-approve"+vars, result)
		run("./tofu plan -detailed-exitcode" + vars)
		run("pct config 230 --current", fmt.Sprintf("^memory: %d$", memory), fmt.Sprintf("^rootfs: .*size=%dG", size))
	}
	apply(1, 64, true, "1 added, 0 changed, 0 destroyed")
	run("pct exec 230 -- sh -c 'echo kept >/data/file'")
	const changed = "0 added, 1 changed, 0 destroyed"
	apply(1, 96, true, changed)
	apply(1, 96, false, changed) // growing a mounted file system needs CAP_SYS_RESOURCE, which a lab may lack
	apply(2, 96, false, changed)
	apply(2, 96, true, changed)
	run("pct exec 230 cat /data/file; pct df 230; pct config 230", "^kept$", `^rootfs +\S+ +(1\.9|2\.0)G`,
		"^mp0: .*backup=1")
	run("./tofu destroy -auto-approve -var size=2 -var memory=96 -var started=true", "1 destroyed")
	run("! pct status 230 && ! pvesm list local-lvm | grep 230")
}
