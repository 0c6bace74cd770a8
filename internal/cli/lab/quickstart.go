package lab

import (
	"os"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/lab/quickstart"
)

// labQuickstart returns the command that `make up` runs. It starts a ready-to-use lab (a test cluster on one host).
func labQuickstart(name *string) *cobra.Command {
	var o quickstart.Options
	var internet bool
	cmd := &cobra.Command{
		Use:   "quickstart",
		Short: "Start a three-node cluster with storage, fence devices, a VM and a container",
		Long: "Start a lab, form a cluster of its three nodes, add a storage, the BMCs, a private network and\n" +
			"an image source, and start a VM and a container under HA. Each node's API and the cluster's port\n" +
			"forwards are on 127.0.0.1. Running it again completes what is missing, powers on the nodes, clears\n" +
			"injected faults and prints the login again. It never deletes guests or disks. 'sauh lab down'\n" +
			"removes everything.",
		Example: "  sudo sauh lab quickstart\n  sudo sauh lab quickstart --storage ceph --port 9006",
		Args:    command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if cmd.Flags().Changed("port") && (o.Port < 1 || o.Port > 65533) {
				return command.UsageError(cmd, "--port is the first of three ports and must be from 1 to 65533, not %d",
					o.Port)
			}
			if err := quickstart.CheckStorage(o.Storage); err != nil {
				return command.UsageError(cmd, "%v", err)
			}
			if o.Images != "" && o.Images != quickstart.ImagesFromPublisher && o.Images != quickstart.ImagesBuilt {
				return command.UsageError(cmd, "--images must be publisher or build, not %q", o.Images)
			}
			if cmd.Flags().Changed("internet") {
				o.Internet = &internet
			}
			if o.GuestBinary == "" {
				if o.GuestBinary, err = guestProgram(); err != nil {
					return err
				}
			}
			o.Name, o.Program, o.Out = *name, os.Args[0], cmd.OutOrStdout()
			return quickstart.Run(cmd.Context(), o)
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.Storage, "storage", "", "dir, zfs, ceph or nfs (default: the last one used, or dir)")
	f.IntVar(&o.Port, "port", 0, "first of three ports on 127.0.0.1 (default: those of the running lab, or 8006)")
	f.StringVar(&o.Images, "images", "",
		"publisher, or build for only Debian from this machine's mirror (default: the last one used, or publisher)")
	f.BoolVar(&internet, "internet", false,
		"let nodes and guests connect to the host's network and the internet, until --internet=false")
	f.BoolVar(&o.NoContainer, "no-container", false, "do not create or start the probe container")
	f.StringVar(&o.GuestBinary, "guest-binary", "",
		"path to the probe guest binary (default: the installed sauh-guest)")
	return cmd
}
