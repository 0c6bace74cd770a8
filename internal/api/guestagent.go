package api

import (
	"context"
	"encoding/json"

	"sauh.dev/sauh/internal/core/model"
)

// GuestAgent talks to the QEMU guest agent in this node's guests. Its responses are untrusted. If the agent is not
// configured or does not respond, the error has Proxmox VE's message.
type GuestAgent interface {
	// AgentCommand runs a command without arguments ("ping", without QEMU's "guest-" prefix) and returns the raw
	// response. As in Proxmox VE, an error from the agent is also a response: {"error": {"class", "desc"}}.
	AgentCommand(ctx context.Context, id model.VMID, command string) (json.RawMessage, error)
	// AgentExec starts the program argv[0] in the guest and returns its PID.
	AgentExec(ctx context.Context, id model.VMID, argv []string, input []byte) (pid int, err error)
	// AgentExecStatus returns the program's status. The agent reports an exit only once.
	AgentExecStatus(ctx context.Context, id model.VMID, pid int) (ExecStatus, error)
	// AgentReadFile returns at most count bytes starting at offset, and whether more follow.
	AgentReadFile(
		ctx context.Context, id model.VMID, path string, offset int64, count int,
	) (data []byte, more bool, err error)
	// AgentWriteFile creates or replaces a file or, with add, appends to it.
	AgentWriteFile(ctx context.Context, id model.VMID, path string, data []byte, add bool) error
	// AgentSetPassword sets a user's password. crypted means that it is a crypt(3) hash.
	AgentSetPassword(ctx context.Context, id model.VMID, user, password string, crypted bool) error
}

// ExecStatus is the status of a program started in a guest.
type ExecStatus struct {
	Exited bool `json:"exited"`
	Code   int  `json:"exitcode"`
	Signal int  `json:"signal,omitempty"` // the terminating signal; 0 for none
	// Out and Err are the program's output. OutTruncated and ErrTruncated mean that the agent kept only a part.
	Out          []byte `json:"out-data,omitempty"`
	Err          []byte `json:"err-data,omitempty"`
	OutTruncated bool   `json:"out-truncated,omitempty"`
	ErrTruncated bool   `json:"err-truncated,omitempty"`
}
