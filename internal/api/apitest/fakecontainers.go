package apitest

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
)

// AddContainer adds the unprivileged container 200, "ct1", which runs on the fake's own node. Its files are OS.Files.
func (f *Fake) AddContainer() *Fake {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.Guests = append(f.Guests, model.Guest{
		VMID: 200, Type: model.CT.Type(), Node: f.Cluster.Local, Name: "ct1", Status: "running", PID: 816,
		MemoryMiB: 256, SwapMiB: 512, CPUs: 1, Uptime: 42, DiskSize: 4 << 30,
		Use: model.GuestUse{CPU: 0.25, Memory: 32 << 20, Disk: 300 << 20, NetIn: 900, NetOut: 80},
	})
	conf := api.GuestConfig{Kind: model.CT, Node: f.Cluster.Local, Digest: digest, Values: map[string]string{}}
	for _, line := range [][2]string{
		{"arch", "amd64"},
		{"cores", "1"},
		{"hostname", "ct1"},
		{"memory", "256"},
		{"net0", "name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:02:00,ip=10.10.1.200/24,type=veth"},
		{"ostype", "debian"},
		{"rootfs", "nas:200/vm-200-disk-0.raw,size=4G"},
		{"swap", "512"},
		{"unprivileged", "1"},
	} {
		conf.Keys, conf.Values[line[0]] = append(conf.Keys, line[0]), line[1]
		conf.Rows = append(conf.Rows, pending.Row{Key: line[0], Value: line[1]})
	}
	f.Configs[200] = conf
	return f
}

type containersRole struct{ f *Fake }

func (r containersRole) running(ctx context.Context, id model.VMID) error {
	g, err := guestsRole(r).Get(ctx, id)
	if err == nil && g.Status != "running" {
		err = model.Errorf(model.ErrInvalid, "container %s is not running; start it with `sauh ct start %[1]s`", id)
	}
	return err
}

// Exec knows these commands: "echo WORDS"; "exit N", which also prints on stderr; "size", which prints the terminal's
// first two sizes; and "sleep", which waits to be killed. Any other copies its input to its output.
func (r containersRole) Exec(ctx context.Context, id model.VMID, q api.ExecRequest) (int, error) {
	if err := r.running(ctx, id); err != nil {
		return 0, err
	}
	if err := r.f.call("Containers.Exec", "%d %q env %q terminal %t", id, q.Command, q.Env, q.Terminal != nil); err != nil {
		return 0, err
	}
	name, args, _ := strings.Cut(strings.Join(q.Command, " "), " ")
	var err error
	switch name {
	case "echo":
		_, err = fmt.Fprintln(q.Stdout, args)
	case "exit":
		_, _ = fmt.Fprintln(q.Stderr, "exiting with", args)
		return strconv.Atoi(args)
	case "size":
		_, err = fmt.Fprintln(q.Stdout, *q.Terminal, <-q.Resize)
	case "sleep":
		_, _ = fmt.Fprintln(q.Stdout, "sleeping")
		<-ctx.Done()
		return 0, r.f.call("Containers.Killed", "%d", id)
	default:
		_, err = io.Copy(q.Stdout, q.Stdin)
	}
	return 0, err
}

func (r containersRole) Push(ctx context.Context, id model.VMID, file api.ContainerFile, content io.Reader) error {
	if err := r.running(ctx, id); err != nil {
		return err
	}
	b, err := io.ReadAll(content)
	if err != nil {
		return err
	}
	r.f.Change(func() { r.f.OS.Files[file.Path] = string(b) })
	return r.f.call("Containers.Push", "%d %s of %d bytes, mode %o user %q group %q",
		id, file.Path, len(b), file.Mode, file.User, file.Group)
}

// Pull fails after the content if Fail has "Containers.Read".
func (r containersRole) Pull(ctx context.Context, id model.VMID, path string) (io.ReadCloser, error) {
	if err := r.running(ctx, id); err != nil {
		return nil, err
	}
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	content, ok := r.f.OS.Files[path]
	if !ok {
		return nil, model.Errorf(model.ErrNotFound, "open %s: no such file or directory", path)
	}
	end, w := io.Pipe()
	_ = w.CloseWithError(r.f.Fail["Containers.Read"])
	return io.NopCloser(io.MultiReader(strings.NewReader(content), end)), nil
}

func (r containersRole) Interfaces(ctx context.Context, id model.VMID) ([]api.ContainerInterface, error) {
	if g, err := guestsRole(r).Get(ctx, id); err != nil || g.Status != "running" {
		return nil, err
	}
	return []api.ContainerInterface{
		{Name: "lo", MAC: "00:00:00:00:00:00", Addresses: []string{"127.0.0.1/8", "::1/128"}},
		{Name: "eth0", MAC: "bc:24:11:00:02:00", Addresses: []string{"10.10.1.200/24"}},
	}, r.f.fail("Containers.Interfaces")
}
