package api

import (
	"context"
	"io"
	"io/fs"

	"sauh.dev/sauh/internal/core/model"
)

// ContainerSource is what a new container is created from, besides its configuration.
type ContainerSource struct {
	// Template is a volume with content vztmpl, or for root an absolute path on the node.
	Template string
	// Storage holds the root volume if the configuration has no rootfs. "" is local.
	Storage string
	// Password is root's, in plain text or hashed; "" disables it. It is not stored outside the container.
	Password string
	// SSHKeys are root's authorized keys, one per line.
	SSHKeys string
	// IgnoreUnpackErrors skips the entries of the template that cannot be created.
	IgnoreUnpackErrors bool
}

// Containers works inside the running containers of this node.
type Containers interface {
	// Exec runs a command as the container's root and returns its exit status. It kills the command when ctx is
	// cancelled.
	Exec(ctx context.Context, id model.VMID, r ExecRequest) (status int, err error)
	// Push writes a file.
	Push(ctx context.Context, id model.VMID, file ContainerFile, content io.Reader) error
	// Pull opens a regular file for reading. The caller closes it.
	Pull(ctx context.Context, id model.VMID, path string) (io.ReadCloser, error)
	// Interfaces lists the container's network interfaces; it is empty for a stopped container.
	Interfaces(ctx context.Context, id model.VMID) ([]ContainerInterface, error)
	// CPUSet lists the CPUs on which the container can run; it is empty for a stopped container.
	CPUSet(ctx context.Context, id model.VMID) ([]int, error)
}

// ExecRequest is a command for a container.
type ExecRequest struct {
	// Command is the program and its arguments; empty is root's login shell.
	Command []string
	// Env has entries such as "LANG=C".
	Env []string
	// Stdin may be nil. With a terminal, all output goes to Stdout.
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	// Terminal is the initial size of the command's terminal; nil runs it without one.
	Terminal *TerminalSize
	// Resize reports later sizes. It may be nil.
	Resize <-chan TerminalSize
}

// TerminalSize is in characters.
type TerminalSize struct{ Columns, Rows int }

// ContainerFile is a file to write in a container.
type ContainerFile struct {
	Path string
	// Mode is the permissions; 0 keeps those of an existing file, and is 0644 for a new one.
	Mode fs.FileMode
	// User and Group are names or numbers in the container; "" is root.
	User, Group string
}

// ContainerInterface is a network interface as its container sees it.
type ContainerInterface struct {
	Name, MAC string
	// Addresses are in CIDR notation.
	Addresses []string
}
