package guest

import (
	"context"
	"io"
	"io/fs"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// transferTimeout bounds a forwarded file transfer, like an upload to a storage.
	transferTimeout = 10 * time.Hour
	// pullWriteTimeout bounds each write to a client that does not read.
	pullWriteTimeout = 30 * time.Second
	// maxPath is PATH_MAX.
	maxPath = 4096
)

// Containers serves the files and network interfaces of containers.
type Containers struct {
	containers api.Containers
	guests     api.Guests
	checkOwner rest.OwnerCheck
}

// NewContainers returns a handler that uses the given dependencies.
func NewContainers(containers api.Containers, guests api.Guests, checkOwner rest.OwnerCheck) *Containers {
	return &Containers{containers: containers, guests: guests, checkOwner: checkOwner}
}

// Routes returns the routes that h serves.
func (h *Containers) Routes() []rest.Route {
	const file = " /sauh/nodes/{node}/lxc/{vmid}/file"
	path := rest.Required(rest.MaxText("path", maxPath))
	pull := rest.WithTimeout(transferTimeout, rest.OnNode("GET"+file, nil, path))
	pull.Stream = h.pull
	push := rest.WithTimeout(transferTimeout, rest.OnNode("PUT"+file, nil, path,
		rest.Text("perms"), rest.Text("user"), rest.Text("group")))
	push.Stream, push.FileBody = h.push, true
	return []rest.Route{
		pull, push, rest.OnNode("GET /nodes/{node}/lxc/{vmid}/interfaces", h.interfaces),
		rest.OnNode("GET /sauh/nodes/{node}/lxc/{vmid}/cpuset", h.cpuSet),
	}
}

func (h *Containers) cpuSet(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	return rest.OrEmpty(h.containers.CPUSet(ctx, id))
}

func (h *Containers) interfaces(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	list, err := h.containers.Interfaces(ctx, id)
	out := []rest.Object{}
	for _, nic := range list {
		out = append(out, interfaceRow(nic))
	}
	return out, err
}

// interfaceRow has the first address of each family in inet and inet6, and all addresses in ip-addresses.
func interfaceRow(nic api.ContainerInterface) rest.Object {
	o := rest.Object{"name": nic.Name, "hwaddr": nic.MAC, "hardware-address": nic.MAC}
	addresses := []rest.Object{}
	for _, text := range nic.Addresses {
		prefix, err := netip.ParsePrefix(text)
		if err != nil {
			continue
		}
		family := "inet"
		if prefix.Addr().Is6() {
			family = "inet6"
		}
		if o[family] == nil {
			o[family] = text
		}
		addresses = append(addresses, rest.Object{
			"ip-address": prefix.Addr().String(), "ip-address-type": family, "prefix": prefix.Bits(),
		})
	}
	o["ip-addresses"] = addresses
	return o
}

// authorizedContainer returns the container whose file the request names, if the caller may access its files.
func (h *Containers) authorizedContainer(ctx context.Context, c *rest.Call) (model.VMID, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return id, err
	}
	if path := c.Args["path"]; !strings.HasPrefix(path, "/") || strings.ContainsRune(path, 0) {
		return id, rest.InvalidParam("path", "must be an absolute path in the container, such as /etc/hosts")
	}
	return id, MayEnter(ctx, h.guests, c)
}

func (h *Containers) pull(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	var file io.ReadCloser
	id, err := h.authorizedContainer(r.Context(), c)
	if err == nil {
		file, err = h.containers.Pull(r.Context(), id, c.Args["path"])
	}
	c.Audit(r, err)
	if err != nil {
		return err
	}
	defer file.Close()
	// The container controls the content, which a browser must not run as a page of the web UI.
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Content-Disposition", "attachment")
	n, err := io.Copy(rest.WithWriteTimeout(w, pullWriteTimeout), file)
	if err != nil && n > 0 {
		// breaks the connection, so that the client does not mistake a part for the whole file
		panic(http.ErrAbortHandler)
	}
	return err
}

func (h *Containers) push(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	id, err := h.authorizedContainer(r.Context(), c)
	file := api.ContainerFile{Path: c.Args["path"], User: c.Args["user"], Group: c.Args["group"]}
	if err == nil && c.Args.Has("perms") {
		file.Mode, err = parsePerms(c.Args["perms"])
	}
	if err != nil {
		if strings.EqualFold(r.Header.Get("Expect"), "100-continue") {
			r.Body = http.NoBody // reading it would send 100 Continue
		}
		return err
	}
	if err := h.containers.Push(r.Context(), id, file, r.Body); err != nil {
		return err
	}
	return rest.Reply(w, r, nil)
}

func parsePerms(text string) (fs.FileMode, error) {
	mode, err := strconv.ParseUint(text, 8, 12)
	if err != nil || mode == 0 {
		return 0, rest.InvalidParam("perms", "must be an octal number from 0001 to 7777, such as 0644")
	}
	return fs.FileMode(mode), nil
}
