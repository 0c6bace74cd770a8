package lab

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/lab/image"
)

// imageCommand is `sauh lab image`. It builds the disk image of the probe guest, the minimal test VM that measurements
// run against.
func imageCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "image", Short: "Manage the disk image of the lab's probe guest"}
	cmd.AddCommand(imageBuildCommand())
	return cmd
}

func imageBuildCommand() *cobra.Command {
	var o image.Options
	var out, ip, gateway, hostname string
	cmd := &cobra.Command{
		Use:   "build --out FILE",
		Short: "Build a raw disk image that boots the probe guest",
		Long: "Build a raw disk image that boots the Debian cloud kernel with the probe guest as init.\n" +
			"Use --ip to set its address. The image does not boot until an address has been set.",
		Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if out == "" {
				return command.UsageError(cmd, "%s needs --out FILE", cmd.CommandPath())
			}
			if _, err := os.Lstat(out); err == nil {
				return fmt.Errorf("%s already exists; delete it or specify a different --out", out)
			}
			config, err := imageConfig(ip, gateway, hostname)
			if err != nil {
				return err
			}
			if o.Guest == "" {
				if o.Guest, err = guestProgram(); err != nil {
					return err
				}
			}
			built, err := image.Build(cmd.Context(), o)
			if err != nil {
				return err
			}
			if err := image.Copy(out, built); err != nil {
				return err
			}
			if config != nil {
				if err := image.Personalize(out, *config); err != nil {
					return errors.Join(err, os.Remove(out))
				}
			}
			fmt.Fprintln(cmd.OutOrStdout(), out)
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&out, "out", "", "output file, which must not exist (required)")
	f.StringVar(&o.Guest, "guest", "", "path to the probe guest binary (default: the installed sauh-guest)")
	f.StringVar(&o.CacheDir, "cache", image.DefaultCacheDir, "cache directory for kernels and images")
	f.StringVar(&o.KernelPackage, "kernel", "",
		"Debian kernel package or its .deb file (default: the one that linux-image-cloud-amd64 depends on)")
	f.StringVar(&ip, "ip", "", "guest address in CIDR notation, such as 10.10.1.100/24")
	f.StringVar(&gateway, "gateway", "", "default gateway of the guest")
	f.StringVar(&hostname, "hostname", "probe", "host name of the guest")
	return cmd
}

// imageConfig parses the flags. It returns nil if no address is given.
func imageConfig(ip, gateway, hostname string) (*image.Config, error) {
	if ip == "" {
		return nil, nil
	}
	c := image.Config{Hostname: hostname}
	var err error
	if c.IP, err = netip.ParsePrefix(ip); err != nil {
		return nil, fmt.Errorf("--ip %s: use an address in CIDR notation, such as 10.10.1.100/24", ip)
	}
	if gateway != "" {
		if c.Gateway, err = netip.ParseAddr(gateway); err != nil {
			return nil, fmt.Errorf("--gateway %s: use an address, such as 10.10.1.1", gateway)
		}
	}
	return &c, c.Validate()
}

// guestProgram returns the path of sauh-guest. A build puts it next to this program, an installation into lib/sauh.
func guestProgram() (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("locate the directory of the sauh binary: %w", err)
	}
	built := filepath.Join(filepath.Dir(self), "sauh-guest")
	installed := filepath.Join(filepath.Dir(self), "../lib/sauh/sauh-guest")
	for _, path := range []string{built, installed} {
		if _, err := os.Stat(path); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("%s does not exist, nor does %s; install Sauh from its package or with `make install`, "+
		"or specify the path of sauh-guest", built, installed)
}
