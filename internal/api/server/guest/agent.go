package api

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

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

// Limits of Proxmox VE, in characters but for the first, which is in bytes.
const (
	maxAgentRead     = 16 << 20
	maxAgentWrite    = 60 << 10
	maxAgentInput    = 64 << 10
	maxAgentPassword = 1 << 10
	// maxAgentAdd bounds the content of Sauh's own way to write a file, in base64, so that the form fits into a request.
	maxAgentAdd = 384 << 10
)

// agentPatience is for commands that write out a guest's memory or visit all of its disks.
const agentPatience = 11 * time.Minute

// agentCommands maps the guest agent's commands without arguments to the methods that their paths take.
func agentCommands() map[string]string {
	m := map[string]string{}
	for method, names := range map[string]string{
		"GET": "get-fsinfo get-host-name get-memory-block-info get-memory-blocks get-osinfo get-time get-timezone get-users get-vcpus info " +
			"network-get-interfaces",
		"POST": "fsfreeze-freeze fsfreeze-status fsfreeze-thaw fstrim ping shutdown suspend-disk suspend-hybrid suspend-ram",
	} {
		for name := range strings.FieldsSeq(names) {
			m[name] = method
		}
	}
	return m
}

func (s *server) agentRoutes() []route {
	const base = "/nodes/{node}/qemu/{vmid}/agent"
	commands := agentCommands()
	file := required(text("file"))
	routes := []route{
		onNode("GET "+base, s.agentIndex),
		patient(agentPatience, onNode("POST "+base, s.agentCommand, required(oneOf("command", slices.Sorted(maps.Keys(commands))...)))),
		onNode("POST "+base+"/exec", s.agentExec, required(list("command")), short("input-data", maxAgentInput)),
		long(&s.polls, onNode("GET "+base+"/exec-status", s.agentExecStatus, required(count("pid")))),
		long(&s.turns, onNode("GET "+base+"/file-read", s.agentFileRead, file, integer("count", 1, maxAgentRead), count("offset"), flag("decode"))),
		onNode("POST "+base+"/file-write", s.agentFileWrite, file, required(short("content", maxAgentWrite)), flag("encode")),
		onNode("POST "+base+"/set-user-password", s.agentSetPassword, required(text("username")),
			required(short("password", maxAgentPassword)), flag("crypted")),
		long(&s.polls, onNode("GET /sauh"+base+"/exec-status", s.agentExecExact, required(count("pid")))),
		onNode("POST /sauh"+base+"/file-write", s.agentFileAdd, file, required(short("content", maxAgentAdd)), flag("append")),
	}
	for _, name := range slices.Sorted(maps.Keys(commands)) {
		routes = append(routes, patient(agentPatience, onNode(commands[name]+" "+base+"/"+name, func(ctx context.Context, c *call) (any, error) {
			return s.askAgent(ctx, c, name)
		})))
	}
	return routes
}

func (s *server) agentIndex(ctx context.Context, c *call) (any, error) {
	if _, err := s.owned(ctx, c); err != nil {
		return nil, err
	}
	all := agentCommands()
	for _, name := range []string{"exec", "exec-status", "file-read", "file-write", "set-user-password"} {
		all[name] = ""
	}
	out := []obj{}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		out = append(out, obj{"name": name})
	}
	return out, nil
}

func (s *server) agentCommand(ctx context.Context, c *call) (any, error) {
	return s.askAgent(ctx, c, c.args["command"])
}

func (s *server) askAgent(ctx context.Context, c *call, command string) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	answer, err := s.b.Agent.AgentCommand(ctx, id, command)
	return obj{"result": answer}, err
}

func (s *server) agentExec(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	argv := c.args.list("command")
	if len(argv) == 0 || argv[0] == "" {
		return nil, invalidParam("command", "a program is needed: its path, and after it one element for each argument")
	}
	var input []byte
	if c.args.has("input-data") {
		input = []byte(c.args["input-data"])
	}
	pid, err := s.b.Agent.AgentExec(ctx, id, argv, input)
	return obj{"pid": pid}, err
}

func (s *server) execStatus(ctx context.Context, c *call) (ExecStatus, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return ExecStatus{}, err
	}
	pid := c.args.int("pid", 0)
	if pid > math.MaxInt32 {
		return ExecStatus{}, invalidParam("pid", "%d is no process: 'exec' says which number it has", pid)
	}
	return s.b.Agent.AgentExecStatus(ctx, id, int(pid))
}

// agentExecStatus prints only what there is, as clients expect.
func (s *server) agentExecStatus(ctx context.Context, c *call) (any, error) {
	st, err := s.execStatus(ctx, c)
	if err != nil || !st.Exited {
		return obj{"exited": 0}, err
	}
	out := obj{"exited": 1}
	if st.Signal != 0 {
		out["signal"] = st.Signal
	} else {
		out["exitcode"] = st.Code
	}
	for key, data := range map[string][]byte{"out-data": st.Out, "err-data": st.Err} {
		if len(data) > 0 {
			out[key] = asText(data)
		}
	}
	for key, cut := range map[string]bool{"out-truncated": st.OutCut, "err-truncated": st.ErrCut} {
		if cut {
			out[key] = 1
		}
	}
	return out, nil
}

// agentExecExact gives the output as it was printed, in base64.
func (s *server) agentExecExact(ctx context.Context, c *call) (any, error) {
	return s.execStatus(ctx, c)
}

// asText puts what a program printed into a JSON string: text as it is, anything else with one character a byte.
func asText(data []byte) string {
	if utf8.Valid(data) {
		return string(data)
	}
	return asBytes(data)
}

// asBytes puts bytes into a JSON string with one character each, as Proxmox VE does with a file: clients make the file of them again, and could not tell text from the rest.
func asBytes(data []byte) string {
	chars := make([]rune, len(data))
	for i, b := range data {
		chars[i] = rune(b)
	}
	return string(chars)
}

func (s *server) agentFileRead(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	data, more, err := s.b.Agent.AgentReadFile(ctx, id, c.args["file"], c.args.int("offset", 0), int(c.args.int("count", maxAgentRead)))
	if err != nil {
		return nil, err
	}
	out := obj{"content": asBytes(data), "bytes-read": len(data)}
	if c.args.has("decode") && !c.args.bool("decode") {
		out["content"] = base64.StdEncoding.EncodeToString(data)
	}
	if more {
		out["truncated"] = 1
	}
	return out, nil
}

func (s *server) agentFileWrite(ctx context.Context, c *call) (any, error) {
	encoded := c.args.has("encode") && !c.args.bool("encode")
	return nil, s.writeFile(ctx, c, encoded, false)
}

// agentFileAdd is for files that are longer than Proxmox VE's path takes.
func (s *server) agentFileAdd(ctx context.Context, c *call) (any, error) {
	return nil, s.writeFile(ctx, c, true, c.args.bool("append"))
}

func (s *server) writeFile(ctx context.Context, c *call, encoded, add bool) error {
	id, err := s.owned(ctx, c)
	if err != nil {
		return err
	}
	data := []byte(c.args["content"])
	if encoded {
		if data, err = base64.StdEncoding.DecodeString(c.args["content"]); err != nil {
			return invalidParam("content", "it is not base64: %v", err)
		}
	}
	return s.b.Agent.AgentWriteFile(ctx, id, c.args["file"], data, add)
}

func (s *server) agentSetPassword(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	return obj{"result": obj{}}, s.b.Agent.AgentSetPassword(ctx, id, c.args["username"], c.args["password"], c.args.bool("crypted"))
}
