package lab

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Each connection to the supervisor (the lab's main process) carries one request and one response, each a line of JSON.
// The response to "exec" carries file descriptors: the namespaces and the cgroup to enter. The request "forward"
// carries listening sockets.

type request struct {
	Op        string      `json:"op"` // status, power, link, bmc, chassis, partition, heal, exec, forward, refresh
	Node      string      `json:"node,omitempty"`
	Action    PowerAction `json:"action,omitempty"`
	Network   Network     `json:"network,omitempty"`
	Up        bool        `json:"up,omitempty"`
	Partition *Partition  `json:"partition,omitempty"`
	Fault     BMCFault    `json:"fault,omitempty"`

	files []*os.File
}

type response struct {
	Error  string       `json:"error,omitempty"`
	Kind   string       `json:"kind,omitempty"` // the error's kind
	Status *Status      `json:"status,omitempty"`
	Power  *PowerResult `json:"power,omitempty"`
}

func errorResponse(err error) response { return response{Error: err.Error(), Kind: model.KindOf(err)} }

func (r response) err() error {
	if r.Error == "" {
		return nil
	}
	return model.FromKind(r.Kind, r.Error)
}

// callTimeout bounds a call: the longest is a power cycle, 30 s to kill and 30 s to boot.
const callTimeout = 70 * time.Second

// call sends a request to the lab in dir. The caller closes the files.
func call(ctx context.Context, dir string, req request) (response, []*os.File, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var d net.Dialer
	c, err := d.DialContext(ctx, "unix", controlPath(dir))
	if err != nil {
		return response{}, nil, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })()
	if err := send(c.(*net.UnixConn), req, req.files); err != nil {
		return response{}, nil, err
	}
	var resp response
	files, err := receive(c.(*net.UnixConn), &resp)
	if err == nil {
		return resp, files, nil
	}
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	return response{}, nil, fmt.Errorf("%s %s: no response from the lab: %w", req.Op, req.Node, err)
}

// receive reads one message and the files that came with it. The caller closes the files.
func receive(c *net.UnixConn, message any) ([]*os.File, error) {
	buf, oob := make([]byte, 4096), make([]byte, unix.CmsgSpace(4*MaxNodes))
	n, oobn, _, _, err := c.ReadMsgUnix(buf, oob)
	if err != nil {
		return nil, err
	}
	files, err := parseFiles(oob[:oobn])
	if err != nil {
		return nil, err
	}
	if err := json.NewDecoder(io.MultiReader(bytes.NewReader(buf[:n]), c)).Decode(message); err != nil {
		sys.CloseAll(files)
		return nil, fmt.Errorf("read message: %w", err)
	}
	return files, nil
}

func parseFiles(oob []byte) ([]*os.File, error) {
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return nil, err
	}
	var files []*os.File
	for _, m := range messages {
		fds, err := unix.ParseUnixRights(&m)
		if err != nil {
			return nil, err
		}
		for _, fd := range fds {
			unix.CloseOnExec(fd)
			files = append(files, os.NewFile(uintptr(fd), fmt.Sprintf("received-%d", fd)))
		}
	}
	return files, nil
}

func send(c *net.UnixConn, message any, files []*os.File) error {
	line, err := json.Marshal(message)
	if err != nil {
		return err
	}
	var fds []int
	for _, f := range files {
		fds = append(fds, int(f.Fd()))
	}
	var oob []byte
	if len(fds) > 0 {
		oob = unix.UnixRights(fds...)
	}
	line = append(line, '\n')
	n, _, err := c.WriteMsgUnix(line, oob, nil)
	if err == nil && n < len(line) {
		_, err = c.Write(line[n:])
	}
	return err
}
