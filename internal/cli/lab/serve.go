package lab

import (
	"context"
	"log"
	"net"
	"os"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/imageserver"
	"sauh.dev/sauh/internal/lab/portrelay"
)

// labServe returns the hidden commands for the services that `sauh lab quickstart` leaves running on the host: the port
// relay and the image server.
func labServe(name *string) *cobra.Command {
	logger := log.New(os.Stderr, "", log.LstdFlags)
	service := func(use string, run func(context.Context, *lab.Lab) error) *cobra.Command {
		cmd := &cobra.Command{Use: use, Hidden: true, Args: command.Args()}
		cmd.RunE = func(cmd *cobra.Command, _ []string) error {
			r, err := lab.Open(cmd.Context(), *name)
			if err != nil {
				return err
			}
			return run(cmd.Context(), r)
		}
		return cmd
	}
	ports := service(lab.PortsService, func(ctx context.Context, r *lab.Lab) error {
		lab.ServiceReady()
		portrelay.Run(ctx, portrelay.Lab{Client: r, Log: logger})
		return nil
	})
	var buildOnly bool
	images := service(imageserver.Service, func(ctx context.Context, r *lab.Lab) error {
		var l net.Listener
		err := r.InNetwork(ctx, lab.SupervisorName, func() (err error) {
			l, err = new(net.ListenConfig).Listen(ctx, "tcp4", imageserver.Address)
			return err
		})
		if err != nil {
			return err
		}
		lab.ServiceReady()
		return imageserver.New(buildOnly, logger).Serve(ctx, l)
	})
	images.Flags().BoolVar(&buildOnly, "build-only", false, "never contact a publisher")
	cmd := &cobra.Command{Use: "serve", Hidden: true}
	cmd.AddCommand(ports, images)
	return cmd
}
