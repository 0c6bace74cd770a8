package ceph

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
)

const (
	cephPackages = "ceph-mon ceph-mgr ceph-osd ceph-common"
	// qemuDriver lets QEMU open Ceph images. It requires exactly its own version of QEMU.
	qemuDriver = "qemu-block-extra"
)

func cephInstall(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "install", Short: "Install the Ceph packages on this node", Example: "  sauh ceph install", Args: command.Args(),
		Long: "Run apt-get as root to update the package lists and install these packages:\n" + cephPackages + ", and " +
			qemuDriver + " in the version that matches QEMU.",
	}
	dry := cmd.Flags().Bool("dry-run", false, "print the command without running it")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		ctx := cmd.Context()
		apt := func(args ...string) error {
			run := exec.CommandContext(ctx, "apt-get", args...)
			run.Env = append(os.Environ(), "DEBIAN_FRONTEND=noninteractive")
			run.Stdout, run.Stderr = env.Stdout, env.Stderr
			return run.Run()
		}
		if !*dry {
			_ = apt("update") // it prints its errors, and the present lists may be sufficient
		}
		packages := cephPackages + " " + driverPackage(aptPolicy(ctx, "qemu-system-x86"), aptPolicy(ctx, qemuDriver))
		args := strings.Fields("install --yes --no-install-recommends " + packages)
		if *dry {
			env.Say("apt-get %s", strings.Join(args, " "))
			return nil
		}
		if err := apt(args...); err != nil {
			return fmt.Errorf("install %s: %w; run this command as root or, without apt-get, install the Ceph monitor, "+
				"manager and OSD packages manually", packages, err)
		}
		return nil
	}
	return cmd
}

// aptPolicy returns apt's report on the versions of a package, or "" if there is none.
func aptPolicy(ctx context.Context, name string) string {
	run := exec.CommandContext(ctx, "apt-cache", "policy", name)
	run.Env = append(os.Environ(), "LC_ALL=C")
	out, _ := run.Output()
	return string(out)
}

var policyVersion = regexp.MustCompile(`(?m)^ +(?:Installed|Candidate): (\d\S*)$`)

// driverPackage selects the driver for the installed QEMU or, if the archive no longer has it, for QEMU's next upgrade.
// By itself, apt would select the stable release's driver even if QEMU is from backports.
func driverPackage(qemuPolicy, driverPolicy string) string {
	for _, version := range policyVersion.FindAllStringSubmatch(qemuPolicy, -1) {
		if strings.Contains(driverPolicy, " "+version[1]+" ") {
			return qemuDriver + "=" + version[1]
		}
	}
	return qemuDriver
}
