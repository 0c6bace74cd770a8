package guest

import (
	"context"
	"encoding/base64"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Limits of Proxmox VE: the first in bytes, the others in characters.
const (
	maxAgentRead     = 16 << 20
	maxAgentWrite    = 60 << 10
	maxAgentInput    = 64 << 10
	maxAgentPassword = 1 << 10
	// maxAgentAppend bounds the base64 content of Sauh's own file-write route, so that the form fits into a request.
	maxAgentAppend = 384 << 10
	// largeAgentResponse is the size in bytes above which a command's response counts against the limiter. Commands
	// take no slot before that, so those that wait for a slow guest block nobody.
	largeAgentResponse = 64 << 10
)

// agentTimeout allows for commands that write out a guest's memory or process all of its disks.
const agentTimeout = 11 * time.Minute

// agentCommands maps the guest agent's commands without arguments to the HTTP methods of their routes.
func agentCommands() map[string]string {
	m := map[string]string{}
	for method, names := range map[string]string{
		"GET": "get-fsinfo get-host-name get-memory-block-info get-memory-blocks get-osinfo get-time get-timezone " +
			"get-users get-vcpus info network-get-interfaces",
		"POST": "fsfreeze-freeze fsfreeze-status fsfreeze-thaw fstrim ping shutdown suspend-disk suspend-hybrid " +
			"suspend-ram",
	} {
		for name := range strings.FieldsSeq(names) {
			m[name] = method
		}
	}
	return m
}

// Agent serves the commands of the QEMU guest agent.
type Agent struct {
	agent      api.GuestAgent
	polls      *rest.Limiter
	reads      *rest.Limiter
	checkOwner rest.OwnerCheck
}

// NewAgent returns the guest agent handler. polls limits exec-status requests and large responses to
// commands, and reads limits file reads.
func NewAgent(agent api.GuestAgent, polls, reads *rest.Limiter, checkOwner rest.OwnerCheck) *Agent {
	return &Agent{agent: agent, polls: polls, reads: reads, checkOwner: checkOwner}
}

// Routes returns the routes that h serves.
func (h *Agent) Routes() []rest.Route {
	const base = "/nodes/{node}/qemu/{vmid}/agent"
	commands := agentCommands()
	file := rest.Required(rest.Text("file"))
	routes := []rest.Route{
		rest.OnNode("GET "+base, h.agentIndex),
		rest.WithTimeout(agentTimeout, rest.OnNode("POST "+base, h.agentCommand,
			rest.Required(rest.Secret(rest.OneOf("command", slices.Sorted(maps.Keys(commands))...))))),
		rest.OnNode("POST "+base+"/exec", h.agentExec, rest.Required(rest.Secret(rest.List("command"))),
			rest.Secret(rest.MaxText("input-data", maxAgentInput))),
		rest.WithLimiter(h.polls, rest.OnNode("GET "+base+"/exec-status", h.agentExecStatus,
			rest.Required(rest.Count("pid")))),
		rest.WithLimiter(h.reads, rest.OnNode("GET "+base+"/file-read", h.agentFileRead, file,
			rest.Integer("count", 1, maxAgentRead), rest.Count("offset"), rest.Flag("decode"))),
		rest.OnNode("POST "+base+"/file-write", h.agentFileWrite, file,
			rest.Required(rest.Secret(rest.MaxText("content", maxAgentWrite))), rest.Flag("encode")),
		rest.OnNode("POST "+base+"/set-user-password", h.agentSetPassword, rest.Required(rest.Text("username")),
			rest.Required(rest.Secret(rest.MaxText("password", maxAgentPassword))), rest.Flag("crypted")),
		rest.WithLimiter(h.polls, rest.OnNode("GET /sauh"+base+"/exec-status", h.agentExecExact,
			rest.Required(rest.Count("pid")))),
		rest.OnNode("POST /sauh"+base+"/file-write", h.agentFileAppend, file,
			rest.Required(rest.Secret(rest.MaxText("content", maxAgentAppend))), rest.Flag("append")),
	}
	for _, name := range slices.Sorted(maps.Keys(commands)) {
		routes = append(routes, rest.WithTimeout(agentTimeout,
			rest.OnNode(commands[name]+" "+base+"/"+name, func(ctx context.Context, c *rest.Call) (any, error) {
				return h.runCommand(ctx, c, name)
			})))
	}
	return routes
}

func (h *Agent) agentIndex(ctx context.Context, c *rest.Call) (any, error) {
	if _, err := h.checkOwner(ctx, c); err != nil {
		return nil, err
	}
	all := agentCommands()
	for _, name := range []string{"exec", "exec-status", "file-read", "file-write", "set-user-password"} {
		all[name] = ""
	}
	out := []rest.Object{}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		out = append(out, rest.Object{"name": name})
	}
	return out, nil
}

func (h *Agent) agentCommand(ctx context.Context, c *rest.Call) (any, error) {
	return h.runCommand(ctx, c, c.Args["command"])
}

func (h *Agent) runCommand(ctx context.Context, c *rest.Call, command string) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	response, err := h.agent.AgentCommand(ctx, id, command)
	if err == nil && len(response) > largeAgentResponse {
		err = h.polls.Hold(ctx, c)
	}
	return rest.Object{"result": response}, err
}

func (h *Agent) agentExec(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	argv := c.Args.List("command")
	if len(argv) == 0 || argv[0] == "" {
		return nil, rest.InvalidParam("command",
			"a program is required: specify its path, followed by one element per argument")
	}
	var input []byte
	if c.Args.Has("input-data") {
		input = []byte(c.Args["input-data"])
	}
	pid, err := h.agent.AgentExec(ctx, id, argv, input)
	return rest.Object{"pid": pid}, err
}

func (h *Agent) execStatus(ctx context.Context, c *rest.Call) (api.ExecStatus, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return api.ExecStatus{}, err
	}
	pid := c.Args.Int("pid", 0)
	if pid > math.MaxInt32 {
		return api.ExecStatus{}, rest.InvalidParam("pid",
			"%d is not a valid process ID; use the one returned by 'exec'", pid)
	}
	return h.agent.AgentExecStatus(ctx, id, int(pid))
}

// agentExecStatus omits empty fields, as clients expect.
func (h *Agent) agentExecStatus(ctx context.Context, c *rest.Call) (any, error) {
	st, err := h.execStatus(ctx, c)
	if err != nil || !st.Exited {
		return rest.Object{"exited": 0}, err
	}
	out := rest.Object{"exited": 1}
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
	for key, truncated := range map[string]bool{"out-truncated": st.OutTruncated, "err-truncated": st.ErrTruncated} {
		if truncated {
			out[key] = 1
		}
	}
	return out, nil
}

// agentExecExact returns the exact output, in base64.
func (h *Agent) agentExecExact(ctx context.Context, c *rest.Call) (any, error) {
	return h.execStatus(ctx, c)
}

// asText converts a program's output to a JSON string: UTF-8 unchanged, anything else with one character per byte.
func asText(data []byte) string {
	if utf8.Valid(data) {
		return string(data)
	}
	return asBytes(data)
}

// asBytes converts bytes to a JSON string with one character per byte, as Proxmox VE does for files. Clients rebuild
// the file from it, and could not tell UTF-8 text from other data.
func asBytes(data []byte) string {
	chars := make([]rune, len(data))
	for i, b := range data {
		chars[i] = rune(b)
	}
	return string(chars)
}

func (h *Agent) agentFileRead(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	data, more, err := h.agent.AgentReadFile(ctx, id, c.Args["file"], c.Args.Int("offset", 0),
		int(c.Args.Int("count", maxAgentRead)))
	if err != nil {
		return nil, err
	}
	out := rest.Object{"content": asBytes(data), "bytes-read": len(data)}
	if c.Args.Has("decode") && !c.Args.Bool("decode") {
		out["content"] = base64.StdEncoding.EncodeToString(data)
	}
	if more {
		out["truncated"] = 1
	}
	return out, nil
}

func (h *Agent) agentFileWrite(ctx context.Context, c *rest.Call) (any, error) {
	encoded := c.Args.Has("encode") && !c.Args.Bool("encode")
	return nil, h.writeFile(ctx, c, encoded, false)
}

// agentFileAppend writes files that exceed the limit of Proxmox VE's route.
func (h *Agent) agentFileAppend(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.writeFile(ctx, c, true, c.Args.Bool("append"))
}

func (h *Agent) writeFile(ctx context.Context, c *rest.Call, encoded, add bool) error {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return err
	}
	data := []byte(c.Args["content"])
	if encoded {
		if data, err = base64.StdEncoding.DecodeString(c.Args["content"]); err != nil {
			return rest.InvalidParam("content", "invalid base64: %v", err)
		}
	}
	return h.agent.AgentWriteFile(ctx, id, c.Args["file"], data, add)
}

func (h *Agent) agentSetPassword(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	return rest.Object{"result": rest.Object{}}, h.agent.AgentSetPassword(ctx, id, c.Args["username"],
		c.Args["password"], c.Args.Bool("crypted"))
}
