package ceph

import (
	"fmt"
	"os"
	"os/exec"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
)

// cephPackages includes QEMU's driver, which an installation from source may lack.
const cephPackages = "ceph-mon ceph-mgr ceph-osd ceph-common qemu-block-extra"

func cephInstall(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "install", Short: "Install the Ceph packages on this node", Example: "  sauh ceph install",
		Args: command.Args(),
		Long: "Run apt-get as root to update the package lists and install these packages:\n" + cephPackages + ".",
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
		args := strings.Fields("install --yes --no-install-recommends " + cephPackages)
		if *dry {
			env.Say("apt-get %s", strings.Join(args, " "))
			return nil
		}
		if err := apt(args...); err != nil {
			return fmt.Errorf("install %s: %w; run this command as root or, without apt-get, "+
				"install the Ceph monitor, manager and OSD packages manually", cephPackages, err)
		}
		return nil
	}
	return cmd
}
