package vm

import (
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/vm/osimage"
)

// imageCommand is `sauh image`. It speaks to no agent: images are built on any Debian machine.
func imageCommand(env *command.Env) *cobra.Command {
	return command.Group("image", "Build disk images of operating systems", "  sauh image build debian --out debian.qcow2",
		command.Group("build", "Build an image from its distribution's packages", "  sauh image build debian", imageDebian(env)))
}

func imageDebian(env *command.Env) *cobra.Command {
	var o osimage.Options
	var out string
	cmd := &cobra.Command{
		Use: "debian", Short: "Build Debian 12 for guests with cloud-init",
		Long: "Build a disk image of Debian 12 with its cloud kernel, cloud-init, the guest agent and an SSH server. It boots by\n" +
			"BIOS and by UEFI, has a serial console, and its file system grows with the disk. The image is kept in the cache\n" +
			"directory and built once. This needs root, and the package mmdebstrap.",
		Example: "  sauh image build debian --out debian.qcow2\n  sauh image build debian --include curl,postgresql --out db.raw", Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := os.Lstat(out); out != "" && err == nil {
				return fmt.Errorf("%s exists already: delete it, or write another --out", out)
			}
			begun := env.Now()
			path, err := osimage.Debian(cmd.Context(), o)
			if err != nil {
				return err
			}
			if took := env.Now().Sub(begun); took > time.Second {
				fmt.Fprintf(env.Stderr, "built in %s\n", took.Round(time.Second))
			}
			if out != "" {
				if err := osimage.Convert(cmd.Context(), path, out); err != nil {
					return err
				}
				path = out
			}
			env.Say("%s", path)
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&out, "out", "", "file to copy it to: FILE.qcow2, or raw under any other name (default: it stays in the cache)")
	f.StringSliceVar(&o.Include, "include", nil, "further packages, separated by commas")
	f.StringVar(&o.Mirror, "mirror", "", "where packages come from (default: Debian's own servers)")
	f.StringVar(&o.CacheDir, "cache", osimage.DefaultCacheDir, "directory that keeps images")
	f.BoolVar(&o.Fresh, "fresh", false, "build anew, with today's packages")
	return cmd
}
