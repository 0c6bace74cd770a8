package vm

import (
	"cmp"
	"context"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/catalog"
)

// registryScheme marks an image in an OCI registry, as in skopeo.
const registryScheme = "docker://"

func imageList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List the cloud images and container templates of the catalog",
		Example: "  sauh image list", Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		images, err := c.Images(ctx)
		if err != nil {
			return err
		}
		return out.Print(images, func(w io.Writer) {
			rows := [][]string{{"NAME", "TYPE", "SOURCE", "USER", "CACHED ON", "TITLE"}}
			for _, i := range images {
				rows = append(rows, imageRow(i))
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func imageRow(i api.Image) []string {
	kind, title := "vm", i.Title
	if i.Kind == catalog.CT {
		kind = "container"
	}
	if i.NoSSH {
		title += " (no SSH server)"
	}
	var storages []string
	for _, volid := range i.Cached {
		if name, _, _ := strings.Cut(volid, ":"); !slices.Contains(storages, name) {
			storages = append(storages, name)
		}
	}
	cached := cmp.Or(strings.Join(storages, ","), "-")
	return []string{i.Name, kind, i.Source, cmp.Or(i.User, "-"), cached, output.OneLine(title)}
}

func imageNodeFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("node", client.LocalNode, "node that contacts the source")
}

func imagePull(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "pull NAME", Short: "Download the current version of an image, and print its volume ID",
		Long: "Download and verify an image of the catalog. New guests then use this version; older ones are kept.\n" +
			"A name that starts with " + registryScheme +
			" is an image in an OCI registry, which becomes a container template.",
		Example: "  sauh image pull debian:13\n  sauh image pull ubuntu:24.04 --container --storage nas\n" +
			"  sauh image pull docker://docker.io/library/nginx:1.28 --storage nas",
		Args: command.Args("NAME"),
	}
	container := cmd.Flags().Bool("container", false, "download the container template instead of the VM image")
	target := cmd.Flags().String("storage", "", "storage for the file (default: one that allows it, preferably shared)")
	node := imageNodeFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if reference, ok := strings.CutPrefix(args[0], registryScheme); ok {
			if *target == "" {
				return command.UsageError(cmd, "an image from a registry requires --storage")
			}
			return pullFromRegistry(ctx, env, c, *node, *target, reference)
		}
		if strings.Contains(args[0], "/") {
			return command.UsageError(cmd, "%q is not a name in the catalog; for a registry, start it with %s, "+
				"and for a URL, use 'sauh storage download'", args[0], registryScheme)
		}
		p := api.ImagePull{Name: args[0], Kind: catalog.VM, Storage: *target}
		if *container {
			p.Kind = catalog.CT
		}
		upid, err := c.PullImage(ctx, *node, p)
		if err != nil {
			return err
		}
		if err := env.WaitTask(ctx, c, upid, "download of "+p.Name, nil); err != nil {
			return err
		}
		volid, err := c.PulledImage(ctx, upid)
		if err == nil {
			env.Say("%s", volid)
		}
		return err
	})
	return cmd
}

func pullFromRegistry(ctx context.Context, env *command.Env, c *client.Client, node, target, reference string) error {
	if !strings.Contains(reference[strings.LastIndexByte(reference, '/')+1:], ":") {
		reference += ":latest"
	}
	upid, err := c.PullFromRegistry(ctx, node, target, reference)
	if err != nil {
		return err
	}
	if err := env.WaitTask(ctx, c, upid, "download of "+reference, nil); err != nil {
		return err
	}
	env.Say("%s:vztmpl/%s", target, api.RegistryFile(reference, ""))
	return nil
}

func imageTags(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "tags REPOSITORY", Short: "List the tags of a repository in an OCI registry",
		Example: "  sauh image tags docker://docker.io/library/nginx", Args: command.Args("REPOSITORY"),
	}
	node, out := imageNodeFlag(cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		tags, err := c.RegistryTags(ctx, *node, strings.TrimPrefix(args[0], registryScheme))
		if err != nil {
			return err
		}
		return out.Print(tags, func(w io.Writer) {
			rows := [][]string{{"TAG"}}
			for _, tag := range tags {
				rows = append(rows, []string{output.OneLine(tag)})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func imageUpdate(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "update", Short: "Read the indexes of all image sources again",
		Example: "  sauh image update", Args: command.Args(),
	}
	node := imageNodeFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		upid, err := c.UpdateImageSources(ctx, *node)
		if err != nil {
			return err
		}
		if err := env.WaitTask(ctx, c, upid, "update of the image sources", nil); err != nil {
			return err
		}
		env.Say("image sources updated")
		return nil
	})
	return cmd
}
