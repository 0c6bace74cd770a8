package lab

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/study"
	"sauh.dev/sauh/internal/study/preset"
)

// demoCommand is `sauh lab demo`, which runs a fixed set of experiments in a lab (a test cluster on one host). version
// goes into the report.
func demoCommand(version model.Version) *cobra.Command {
	o := study.Options{Version: version}
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Demonstrate and measure live migration and HA recovery",
		Long: `Start a three-node lab, create a cluster, migrate a running guest back and forth, power off two
nodes, migrate a guest with a sparse 200 GiB local disk, and write a report of the probe
measurements. Requires root and takes a few minutes.

The exit status is 0 if quorum availability was 100 %, every migration had less than 1 s of
downtime, both recoveries took less than 2 minutes, no acknowledged write was lost, no block was
corrupt, no stream was interrupted and every step completed. Otherwise it is 1.`,
		Example: "  sudo sauh lab demo\n  sudo sauh lab demo --keep --out /tmp/demo",
		Args:    command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := findGuestBinary(&o); err != nil {
				return err
			}
			o.Name, o.Progress = cmp.Or(o.Name, "demo"), cmd.OutOrStdout()
			err := preset.Demo(cmd.Context(), o)
			if errors.Is(err, preset.ErrVerdict) {
				return fmt.Errorf("%w; see the table above and the report for details", err)
			}
			return err
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.Out, "out", "out/demo", "output directory for summary.json, report.html and probe records")
	f.StringVar(&o.GuestBinary, "guest-binary", "",
		"path to the probe guest binary (default: the installed sauh-guest)")
	f.StringVar(&o.Name, "name", "demo", "lab name")
	f.BoolVar(&o.Keep, "keep", false, "keep the lab running and print how to inspect it")
	return cmd
}
