package lab

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab/demo"
)

// demoCommand is `sauh lab demo`: the whole story in one command. version goes into the report.
func demoCommand(version model.Version) *cobra.Command {
	o := demo.Options{Version: version}
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Demonstrate and measure live migration and HA recovery",
		Long: `Start a three-node lab, create a cluster, migrate a running guest back and forth, power off two
nodes, and write a report of the probe measurements. Requires root and takes a few minutes.

The exit status is 0 if quorum availability was 100 %, every migration had less than 1 s of
downtime, both recoveries took less than 2 minutes, no acknowledged write was lost, no stream was
interrupted and every step completed. Otherwise it is 1.`,
		Example: "  sudo sauh lab demo\n  sudo sauh lab demo --keep --out /tmp/demo",
		Args:    command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.GuestBinary == "" {
				var err error
				if o.GuestBinary, err = guestProgram(); err != nil {
					return err
				}
			}
			o.Stdout = cmd.OutOrStdout()
			err := demo.Run(cmd.Context(), o)
			if errors.Is(err, demo.ErrVerdict) {
				return fmt.Errorf("%w; see the table above and the report for details", err)
			}
			return err
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.Out, "out", "out/demo", "output directory for summary.json, report.html and probe records")
	f.StringVar(&o.GuestBinary, "guest-binary", "", "path to the probe guest binary (default: the installed sauh-guest)")
	f.StringVar(&o.Name, "name", demo.DefaultName, "lab name")
	f.BoolVar(&o.Keep, "keep", false, "keep the lab running and print how to inspect it")
	cmd.AddCommand(demoLaunch())
	return cmd
}

// demoLaunch is what the demonstration runs in a node to start a guest by hand.
func demoLaunch() *cobra.Command {
	return &cobra.Command{
		Use: "launch", Hidden: true, Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error { return demo.Launch(cmd.Context(), cmd.InOrStdin()) },
	}
}
