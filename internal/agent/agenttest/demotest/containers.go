package demotest

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// ContainerConfig is that of container 200.
const ContainerConfig = "arch: amd64\ncores: 1\nhostname: ct1\nmemory: 256\n" +
	"net0: name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:02:00,ip=10.10.1.200/24,type=veth\nostype: debian\n" +
	"rootfs: nas:200/vm-200-disk-0.raw,size=4G\nswap: 512\nunprivileged: 1\n"

// BootContainer adds the unprivileged container 200 and starts it. Its volume has no file system.
func (n *Node) BootContainer() {
	n.T.Helper()
	n.NeedQEMU()
	n.AddFile("nas/images/200/vm-200-disk-0.raw", 4<<30)
	n.Put(model.CT.ConfigKey(n.Member.Name, 200), ContainerConfig)
	testutil.Must(n.T, n.Start(200))
}

// containers replaces what needs the namespaces or the mounts of a running container. The real backend answers for
// other guests.
type containers struct {
	api.Containers
	n     *Node
	files *sync.Map
}

func (r containers) stopped(id model.VMID) bool { return r.n.Member.Processes.Get(id) == nil }

// Exec knows these commands: "echo WORDS"; "exit N", which also prints on stderr; "size", which prints the terminal's
// first two sizes; and "sleep", which waits to be killed. Any other copies its input to its output.
func (r containers) Exec(ctx context.Context, id model.VMID, q api.ExecRequest) (int, error) {
	if r.stopped(id) {
		return r.Containers.Exec(ctx, id, q)
	}
	if err := r.n.record("Containers.Exec", "%d %q env %q terminal %t",
		id, q.Command, q.Env, q.Terminal != nil); err != nil {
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
		return 0, r.n.record("Containers.Killed", "%d", id)
	default:
		_, err = io.Copy(q.Stdout, q.Stdin)
	}
	return 0, err
}

func (r containers) Push(ctx context.Context, id model.VMID, file api.ContainerFile, content io.Reader) error {
	if r.stopped(id) {
		return r.Containers.Push(ctx, id, file, content)
	}
	b, err := io.ReadAll(content)
	if err != nil {
		return err
	}
	r.files.Store(file.Path, string(b))
	return r.n.record("Containers.Push", "%d %s of %d bytes, mode %o user %q group %q",
		id, file.Path, len(b), file.Mode, file.User, file.Group)
}

// Pull fails after the content if "Containers.Read" is to fail.
func (r containers) Pull(ctx context.Context, id model.VMID, path string) (io.ReadCloser, error) {
	if r.stopped(id) {
		return r.Containers.Pull(ctx, id, path)
	}
	content, ok := r.files.Load(path)
	if !ok {
		return nil, model.Errorf(model.ErrNotFound, "open %s: no such file or directory", path)
	}
	end, w := io.Pipe()
	_ = w.CloseWithError(r.n.failure("Containers.Read"))
	return io.NopCloser(io.MultiReader(strings.NewReader(content.(string)), end)), nil
}

func (r containers) Interfaces(ctx context.Context, id model.VMID) ([]api.ContainerInterface, error) {
	if r.stopped(id) {
		return r.Containers.Interfaces(ctx, id)
	}
	return []api.ContainerInterface{
		{Name: "lo", MAC: "00:00:00:00:00:00", Addresses: []string{"127.0.0.1/8", "::1/128"}},
		{Name: "eth0", MAC: "bc:24:11:00:02:00", Addresses: []string{"10.10.1.200/24"}},
	}, nil
}

func (r containers) CPUSet(ctx context.Context, id model.VMID) ([]int, error) {
	if r.stopped(id) {
		return r.Containers.CPUSet(ctx, id)
	}
	return []int{0, 2}, nil
}

// containerVolumes takes the place of mounts, which need root.
type containerVolumes struct{ n *Node }

func (r containerVolumes) Mount(_ context.Context, id model.VMID) (string, error) {
	return "/var/lib/lxc/" + id.String() + "/rootfs", r.n.record("ContainerVolumes.Mount", "%d", id)
}

func (r containerVolumes) Unmount(ctx context.Context, id model.VMID) (string, error) {
	return r.n.task(ctx, "vzmount", "ContainerVolumes.Unmount", "%d", id)
}

func (r containerVolumes) Trim(ctx context.Context, id model.VMID, rootOnly bool) (string, error) {
	r.n.Record("ContainerVolumes.Trim", "%d root only %t", id, rootOnly)
	return r.n.Agent.Tasks.RunTask(ctx, "vzfstrim", func(_ context.Context, logf func(string, ...any)) error {
		logf("INFO: /: 1.0 MiB (1048576 bytes) trimmed")
		return nil
	})
}

func (r containerVolumes) Check(ctx context.Context, id model.VMID, q api.FsckRequest) (string, error) {
	return r.n.task(ctx, "vzfsck", "ContainerVolumes.Check", "%d %+v", id, q)
}

func (containerVolumes) Space(context.Context, model.VMID) ([]api.VolumeSpace, error) {
	return []api.VolumeSpace{
		{
			Key: "rootfs", Volume: "nas:200/vm-200-disk-0.raw", Path: "/", Total: 4 << 30, Used: 300 << 20,
			Available: 3 << 30,
		},
	}, nil
}
