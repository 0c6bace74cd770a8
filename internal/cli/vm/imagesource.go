package vm

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/catalog"
)

func imageSource(env *command.Env) *cobra.Command {
	return command.Group("source", "Manage the sources of the image catalog", "  sauh image source list",
		sourceList(env), sourceAdd(env), sourceSet(env), sourceRemove(env))
}

func sourceList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List the image sources in their order of precedence",
		Example: "  sauh image source list", Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		sources, err := c.ImageSources(ctx)
		if err != nil {
			return err
		}
		return out.Print(sources, func(w io.Writer) {
			rows := [][]string{{"NAME", "TYPE", "STATUS", "SIGNED", "IMAGES", "URL"}}
			for _, s := range sources {
				rows = append(rows, sourceRow(s))
				if s.Error != "" {
					env.Warn("WARN: " + s.Error)
				}
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func sourceRow(s api.ImageSource) []string {
	status, signed := "enabled", "-"
	if s.Disabled {
		status = "disabled"
	} else if s.Error != "" {
		status = "failing"
	}
	if (catalog.Source{Type: s.Type}).HasIndex() {
		signed = output.YesNo(len(s.Keys) > 0)
	}
	return []string{s.Name, s.Type, status, signed, output.Number(s.Images), cmp.Or(s.URL, "-")}
}

func sourceFlags(cmd *cobra.Command) *command.Settings {
	return command.SettingFlags(cmd.Flags(),
		command.Setting{Flag: "url", Key: "url", Help: "URL of the index, or of the builder's Debian mirror"},
		command.Setting{
			Flag: "key", Key: "key", Help: "file with the OpenPGP public key that must have signed the index",
		},
		command.Setting{Flag: "comment", Key: "comment", Help: "description of the source"},
		command.Setting{
			Flag: "disable", Key: "disable", Help: "disable the source, or enable it with =false", Bool: true,
		},
	)
}

// readKey replaces the file name in settings["key"] with the file's content, in base64.
func readKey(settings map[string]string) error {
	path, ok := settings["key"]
	if !ok {
		return nil
	}
	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("--key: %w", err)
	}
	defer f.Close()
	const limit = 32 << 10
	key, err := io.ReadAll(io.LimitReader(f, limit+1))
	switch {
	case err != nil:
		return fmt.Errorf("--key: %w", err)
	case len(key) > limit:
		return fmt.Errorf("--key: %s is too large; use `gpg --export --export-options export-minimal KEY`", path)
	case strings.Contains(string(key), "PRIVATE KEY"):
		return fmt.Errorf("--key: %s is a private key; use the output of `gpg --export --armor KEY`", path)
	}
	settings["key"] = base64.StdEncoding.EncodeToString(key)
	return nil
}

func sourceAdd(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Add an image source",
		Long: "Add an image source, which takes precedence over the built-in ones. Its index is read and verified " +
			"first.\n" +
			"The type is index for Sauh's JSON index, aplinfo for Proxmox VE's template index, or builder to build\n" +
			"Debian on the nodes from a package mirror.",
		Example: "  sauh image source add site --url https://images.example.org/index.json --key site.asc\n" +
			"  sauh image source add local --type builder --url http://mirror.example.org/debian",
		Args: command.Args("NAME"),
	}
	typ := cmd.Flags().String("type", catalog.TypeIndex, "type of the source: index, aplinfo or builder")
	flags := sourceFlags(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		settings := flags.Values(cmd.Flags())
		if err := readKey(settings); err != nil {
			return err
		}
		if err := c.AddImageSource(ctx, args[0], *typ, settings); err != nil {
			return err
		}
		env.Say("image source %s added", args[0])
		return nil
	})
	return cmd
}

func sourceSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Update, disable or enable an image source",
		Example: "  sauh image source set site --key new.asc\n  sauh image source set rocky --disable",
		Args:    command.Args("NAME"),
	}
	flags := sourceFlags(cmd)
	cmd.Flags().StringSliceVar(&flags.Delete, "delete", nil, "comma-separated list of settings to remove")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		e, err := flags.Edit(cmd)
		if err != nil {
			return err
		}
		if err := readKey(e.Set); err != nil {
			return err
		}
		if err := c.ChangeImageSource(ctx, args[0], e); err != nil {
			return err
		}
		env.Say("image source %s updated", args[0])
		return nil
	})
	return cmd
}

func sourceRemove(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "remove NAME", Short: "Remove an image source without deleting its downloaded images",
		Example: "  sauh image source remove site", Args: command.Args("NAME"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.RemoveImageSource(ctx, args[0]); err != nil {
				return err
			}
			env.Say("image source %s removed", args[0])
			return nil
		}),
	}
}
