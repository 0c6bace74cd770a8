package api

import (
	"context"
	"encoding/json"

	"sauh.dev/sauh/internal/core/model"
)

// GuestAgent speaks with the QEMU guest agent inside a guest of this node. Nothing that comes from there is to be trusted. An
// agent that is not configured, or does not answer, is an error with the words of Proxmox VE.
type GuestAgent interface {
	// AgentCommand carries out a command that has no arguments ("ping", without QEMU's "guest-"), and returns its answer as it came. What
	// the agent refuses is an answer too, {"error": {"class", "desc"}}, as in Proxmox VE.
	AgentCommand(ctx context.Context, id model.VMID, command string) (json.RawMessage, error)
	// AgentExec starts a program inside the guest, argv[0], and returns its number there.
	AgentExec(ctx context.Context, id model.VMID, argv []string, input []byte) (pid int, err error)
	// AgentExecStatus says what became of it; the agent tells the end of a program once.
	AgentExecStatus(ctx context.Context, id model.VMID, pid int) (ExecStatus, error)
	// AgentReadFile returns at most count bytes from offset on, and whether there is more.
	AgentReadFile(ctx context.Context, id model.VMID, path string, offset int64, count int) (data []byte, more bool, err error)
	// AgentWriteFile makes or replaces a file, or adds to its end.
	AgentWriteFile(ctx context.Context, id model.VMID, path string, data []byte, add bool) error
	// AgentSetPassword sets a user's password; crypted is one in the form of crypt(3).
	AgentSetPassword(ctx context.Context, id model.VMID, user, password string, crypted bool) error
}

// ExecStatus is what became of a program inside a guest.
type ExecStatus struct {
	Exited bool `json:"exited"`
	Code   int  `json:"exitcode"`
	Signal int  `json:"signal,omitempty"` // that ended it, 0 for none
	// Out and Err are what it printed; OutCut and ErrCut say that the agent kept only a part.
	Out    []byte `json:"out-data,omitempty"`
	Err    []byte `json:"err-data,omitempty"`
	OutCut bool   `json:"out-truncated,omitempty"`
	ErrCut bool   `json:"err-truncated,omitempty"`
}
