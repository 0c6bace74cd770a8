package storage

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/storage"
)

// fileFlags describe a file that is uploaded or downloaded to a storage.
type fileFlags struct {
	cmd                           *cobra.Command
	content, name, checksum, node *string
}

func newFileFlags(cmd *cobra.Command) fileFlags {
	f := cmd.Flags()
	return fileFlags{
		cmd: cmd,
		content: f.String("content", "", "content type: iso for an ISO image, import for a disk image, "+
			"vztmpl for a container template, snippets for an uploaded snippet (default: based on the file extension)"),
		name: f.String("name", "", "file name on the storage (default: the source file name)"),
		checksum: f.String("checksum", "",
			"expected checksum as ALGORITHM:VALUE, such as sha256:9f86…; the file is discarded on a mismatch"),
		node: nodeFlag(cmd),
	}
}

// read returns the file that the flags describe. name is the source's file name.
func (f fileFlags) read(name string) (file storage.File, sum api.Checksum, err error) {
	file = storage.File{Content: *f.content, Name: name}
	if *f.name != "" {
		file.Name = *f.name
	}
	if file.Content == "" {
		file.Content = storage.Import
		if ext := strings.ToLower(path.Ext(file.Name)); ext == ".iso" || ext == ".img" {
			file.Content = storage.ISO
		} else if storage.TemplateFormat(file.Name) != "" {
			file.Content = storage.Template
		}
	}
	if *f.checksum == "" {
		return file, sum, nil
	}
	algorithm, value, ok := strings.Cut(*f.checksum, ":")
	if !ok {
		return file, sum, command.UsageError(f.cmd, "checksum %q has no algorithm: use a prefix, such as sha256:%s",
			*f.checksum, *f.checksum)
	}
	return file, api.Checksum{Algorithm: strings.ToLower(algorithm), Value: value}, nil
}

func storageUpload(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "upload STORAGE FILE", Short: "Upload an ISO image, disk image or snippet to a storage",
		Long: "The upload fails if a different file has the same name, unless you add --overwrite.\n\n" +
			"To insert an ISO image into a guest's CD-ROM drive, use --set ide2=STORAGE:iso/FILE,media=cdrom.\n" +
			"To create a disk from a disk image, use --set scsi0=STORAGE:0,import-from=STORAGE:import/FILE.",
		Example: "  sauh storage upload nas debian-12.iso --checksum " +
			"sha256:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08\n" +
			"  sauh storage upload nas appliance.ova\n" +
			"  sauh storage upload nas user.yaml --content snippets",
		Args: command.Args("STORAGE", "FILE"),
	}
	flags := newFileFlags(cmd)
	overwrite := cmd.Flags().Bool("overwrite", false, "replace a file of the same name once the upload is complete")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		file, sum, err := flags.read(filepath.Base(args[1]))
		if err != nil {
			return err
		}
		src, err := os.Open(args[1])
		if errors.Is(err, fs.ErrNotExist) {
			return command.UsageError(cmd, "file %s does not exist", args[1])
		} else if err != nil {
			return err
		}
		defer src.Close()
		info, err := src.Stat()
		if err != nil {
			return err
		}
		if !info.Mode().IsRegular() {
			return command.UsageError(cmd, "%s is not a regular file", args[1])
		}
		file.Size, file.Replace = info.Size(), *overwrite
		upid, err := c.Upload(ctx, *flags.node, args[0], file, sum, src)
		if err != nil {
			return err
		}
		return awaitFile(ctx, env, c, upid, "upload", args[0], file)
	})
	return cmd
}

func storageDownload(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "download STORAGE URL", Short: "Download an ISO or disk image from a URL to a storage",
		Example: "  sauh storage download nas " +
			"https://cloud.debian.org/images/cloud/bookworm/latest/debian-12-generic-amd64.qcow2",
		Args: command.Args("STORAGE", "URL"),
	}
	flags := newFileFlags(cmd)
	insecure := cmd.Flags().Bool("insecure", false,
		"do not verify the server certificate; use together with --checksum")
	compression := cmd.Flags().String("compression", "", "decompress the download: "+
		"gz, bz2, xz, zst, lzo or none (default: based on the URL's extension)")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		from, err := url.Parse(args[1])
		if err != nil {
			return command.UsageError(cmd, "invalid URL %q: %v", args[1], err)
		}
		if from.Host == "" || from.Scheme != "http" && from.Scheme != "https" {
			return command.UsageError(cmd, "invalid file URL %q: expected https://SERVER/FILE", args[1])
		}
		name, format := splitCompression(path.Base(from.Path))
		file, sum, err := flags.read(name)
		if err != nil {
			return err
		}
		if format = cmp.Or(*compression, format); format == "none" {
			format = ""
		}
		source := api.Source{URL: args[1], InsecureSkipVerify: *insecure, Compression: format}
		upid, err := c.Download(ctx, *flags.node, args[0], file, sum, source)
		if err != nil {
			return err
		}
		return awaitFile(ctx, env, c, upid, "download", args[0], file)
	})
	return cmd
}

// splitCompression splits "disk.raw.xz" into "disk.raw" and "xz". A container template stays compressed.
func splitCompression(name string) (plain, compression string) {
	switch ext := path.Ext(name); ext {
	case ".gz", ".bz2", ".xz", ".zst", ".lzo":
		if storage.TemplateFormat(name) == "" {
			return strings.TrimSuffix(name, ext), ext[1:]
		}
	}
	return name, ""
}

// awaitFile waits for an upload or download task and prints the new volume.
func awaitFile(ctx context.Context, env *command.Env, c *client.Client, upid, what, name string, f storage.File) error {
	if err := env.WaitTask(ctx, c, upid, what+" of "+f.Name, nil); err != nil {
		return err
	}
	env.Say("%s:%s/%s saved", name, f.Content, storage.UploadName(f.Name))
	return nil
}
