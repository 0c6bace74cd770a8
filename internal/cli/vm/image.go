package vm

import (
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/vm/osimage"
)

// imageCommand is `sauh image`. Its build command needs no agent: images are built on any Debian machine.
func imageCommand(env *command.Env) *cobra.Command {
	return command.Group("image", "Download and build cloud images and container templates",
		"  sauh image list\n  sauh image pull debian:13\n  sauh image build debian --out debian.qcow2",
		imageList(env), imagePull(env), imageTags(env), imageUpdate(env), imageSource(env),
		command.Group("build", "Build an image from distribution packages", "  sauh image build debian",
			imageDebian(env)))
}

func imageDebian(env *command.Env) *cobra.Command {
	var o osimage.Options
	var out string
	var container bool
	cmd := &cobra.Command{
		Use: "debian", Short: "Build a Debian image with cloud-init, or a container template",
		Long: "Build a Debian disk image with the cloud kernel, cloud-init, the guest agent and an SSH server.\n" +
			"The image boots with BIOS or UEFI, has a serial console, and grows its file system to fit the disk.\n" +
			"With --container, build a container template (.tar.zst) with systemd and an SSH server instead.\n" +
			"It is built once and kept in the cache directory. Requires root and the mmdebstrap package.",
		Example: "  sauh image build debian --out debian.qcow2\n  sauh image build debian --include curl,postgresql " +
			"--out db.raw\n" +
			"  sauh image build debian --release 13 --container --out debian-13.tar.zst",
		Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := os.Lstat(out); out != "" && err == nil {
				return fmt.Errorf("%s already exists; delete it or specify a different --out", out)
			}
			build, export := osimage.Debian, osimage.Convert
			if container {
				if out != "" && !strings.HasSuffix(out, osimage.TemplateExtension) {
					return command.UsageError(cmd, "the name of a container template must end in %s",
						osimage.TemplateExtension)
				}
				build, export = osimage.DebianTemplate, osimage.CopyTemplate
			} else {
				o.Include = append(o.Include, osimage.GuestAgent)
			}
			start := env.Now()
			path, err := build(cmd.Context(), o)
			if err != nil {
				return err
			}
			if took := env.Now().Sub(start); took > time.Second {
				fmt.Fprintf(env.Stderr, "built in %s\n", took.Round(time.Second))
			}
			if out != "" {
				if err := export(cmd.Context(), path, out); err != nil {
					return err
				}
				path = out
			}
			env.Say("%s", path)
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&out, "out", "",
		"output file: qcow2 if named *.qcow2, otherwise raw (default: keep the image in the cache only)")
	f.BoolVar(&container, "container", false, "build a container template; --out must then be named *.tar.zst")
	f.StringVar(&o.Release, "release", osimage.DefaultRelease,
		"Debian release: "+strings.Join(osimage.Releases(), " or "))
	f.StringSliceVar(&o.Include, "include", nil, "comma-separated list of additional packages")
	f.StringVar(&o.Mirror, "mirror", "", "package mirror (default: this machine's Debian mirror)")
	f.StringVar(&o.CacheDir, "cache", osimage.DefaultCacheDir, "cache directory for images")
	f.BoolVar(&o.Fresh, "fresh", false, "rebuild the image with current packages")
	return cmd
}
