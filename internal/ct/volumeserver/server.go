// Package volumeserver presents NBD exports of qemu-storage-daemon as files for loop devices. Unlike QEMU's own FUSE
// export, it keeps many requests in flight, and it holds a request that fails: it repeats the request until the storage
// is back, so that the file system above never sees the error.
//
// A direct volume, which the kernel accesses without the server, gets two other services: protection from a full
// storage ([Watch]), and change tracking between backups ([Keep]).
//
// The server is a process of its own, because it must outlive the agent (Sauh's per-node service) and be frozen with
// its container. Start reading with [Command] and [Add].
package volumeserver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

const (
	// argument, as the first argument, makes any program that imports this package act as the server.
	argument   = "serve-container-volumes"
	listenerFD = 3
)

// The server starts before the rest of the program is initialized, which saves memory in each container.
func init() { //nolint:gochecknoinits // see above
	if len(os.Args) == 3 && os.Args[1] == argument {
		if err := serve(os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
}

// Command returns the arguments and the environment that make this program a server. daemon is the PID of
// qemu-storage-daemon, with which the server exits. It must get a mount namespace of its own, and a listening socket as
// descriptor 3.
func Command(daemon int) (args, env []string) {
	// With one thread, requests are passed on in batches and without context switches.
	return []string{argument, strconv.Itoa(daemon)}, append(os.Environ(), "GOMAXPROCS=1", "GOGC=50")
}

// Volume is an export that the server presents as a file.
type Volume struct {
	// Socket is the path of the NBD server's socket. The volume server reconnects whenever the export disappears, and
	// then picks up its new size.
	Socket, Export string
	// File is created in the server's mount namespace.
	File string
	// Status is where the server keeps a [Failure] while it holds requests.
	Status string
}

type request struct {
	Volume
	// At most one of these is set. With none, the request is that of Add.
	Remove        bool
	UseReserve    bool    `json:",omitempty"`
	Watch         *Direct `json:",omitempty"`
	Compare, Keep *Clone  `json:",omitempty"`
}

// Add makes the server that listens on socket present v.
func Add(ctx context.Context, socket string, v Volume) error {
	return send(ctx, socket, request{Volume: v}, nil)
}

// Remove undoes [Add] or [Watch]. Requests that are in flight or held fail, and a direct volume is thawed.
func Remove(ctx context.Context, socket string, v Volume) error {
	return send(ctx, socket, request{Volume: v, Remove: true}, nil)
}

// send decodes the response into result, unless that is nil.
func send(ctx context.Context, socket string, r request, result any) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return fmt.Errorf("connect to the volume server: %w", err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var refusal string
	responses := json.NewDecoder(conn)
	if err = json.NewEncoder(conn).Encode(r); err == nil {
		err = responses.Decode(&refusal)
	}
	if err == nil && refusal == "" && result != nil {
		err = responses.Decode(result)
	}
	if err != nil {
		return fmt.Errorf("the volume server does not respond: %w", errors.Join(context.Cause(ctx), err))
	}
	if refusal != "" {
		return errors.New(refusal)
	}
	return nil
}

func serve(daemonPID string) error {
	_ = os.WriteFile("/proc/self/comm", []byte("sauh-volumes"), 0) // for ps
	pid, err := strconv.Atoi(daemonPID)
	if err != nil {
		return err
	}
	daemon, err := sys.OpenPidFD(pid)
	if err != nil {
		return err
	}
	file := os.NewFile(listenerFD, "listener")
	listener, err := net.FileListener(file)
	if err := errors.Join(err, file.Close()); err != nil {
		return err
	}
	s := &server{ended: make(chan error, 1)}
	go func() { s.ended <- daemon.Wait() }()
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				s.ended <- err
				return
			}
			go s.handle(conn)
		}
	}()
	return <-s.ended
}

type server struct {
	// ended receives the reason for which the process exits.
	ended chan error
	// stops has the context.CancelFunc of each Volume.
	stops sync.Map
	// direct has the *directVolume of each Volume that is watched.
	direct sync.Map
}

func (s *server) handle(conn net.Conn) {
	defer conn.Close()
	var r request
	var result any
	err := json.NewDecoder(conn).Decode(&r)
	if err == nil {
		result, err = s.execute(r)
	}
	refusal := ""
	if err != nil {
		refusal = err.Error()
	}
	out := json.NewEncoder(conn)
	_, _ = out.Encode(refusal), out.Encode(result) //nolint:errchkjson // the client reports a missing response
}

func (s *server) execute(r request) (result any, err error) {
	found, _ := s.direct.Load(r.Volume)
	direct, isDirect := found.(*directVolume)
	switch {
	case r.Watch != nil:
		if direct, err = watch(r.Volume, *r.Watch); err == nil {
			s.direct.Store(r.Volume, direct)
		}
	case (r.Compare != nil || r.Keep != nil || r.UseReserve) && !isDirect:
		err = errors.New("the volume is no longer mounted")
	case r.Compare != nil:
		result, err = direct.bases.compare(*r.Compare)
	case r.Keep != nil:
		err = direct.keep(*r.Keep)
	case r.UseReserve:
		direct.shutdown.Store(new(time.Now()))
	case r.Remove && isDirect:
		direct.stop()
		s.direct.Delete(r.Volume)
	case r.Remove:
		stop, _ := s.stops.LoadAndDelete(r.Volume)
		if stop, ok := stop.(context.CancelFunc); ok {
			stop()
		}
		err = unix.Unmount(r.File, unix.MNT_FORCE|unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
	default:
		err = s.present(r.Volume)
	}
	return result, err
}

// present mounts the file of a volume, and serves it in the background until it is unmounted.
func (s *server) present(v Volume) error {
	ctx, cancel := context.WithCancel(context.Background())
	d, err := openDisk(ctx, v, s.ended)
	if err != nil {
		cancel()
		return err
	}
	f, err := mount(v.File, d)
	if err != nil {
		cancel()
		return err
	}
	s.stops.Store(v, cancel)
	go f.serve(ctx, cancel)
	return nil
}
