package launch

import (
	"cmp"
	"context"
	"crypto/rand"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sshkeys"
	"sauh.dev/sauh/internal/storage"
)

const (
	// noNetwork is the value of the parameter network for a guest without a NIC.
	noNetwork = "none"
	// defaultUser is the account in a VM whose image names none.
	defaultUser = "cloud"
	// The default sizes. Common cloud images have up to 10 GiB.
	vmMemoryMiB, containerMemoryMiB = 1024, 512
	vmDiskGiB, containerDiskGiB     = 10, 4
	minDiskGiB, maxDiskGiB          = 0.01, 1 << 20
)

// request is a request to launch (create and start) a guest, with the choices made for it so far. storage and network
// are "" until they are chosen.
type request struct {
	*rest.Call
	send rest.Sender
	kind model.GuestKind
	// volume is the image on a storage, or "" for image from the catalog.
	volume string
	image  api.Image
	// config are the guest options that the caller has set. An empty value removes a default.
	config           map[string]string
	keys             string
	disk             string // the key of the system disk
	diskGiB          float64
	memoryMiB, cores int64

	pool, storage, network string
	// poolStorages are members of the pool.
	poolStorages map[string]bool
	// poolOfNetwork returns the pool for which a network was created, or "".
	poolOfNetwork func(string) string
	// private is set if network gives the guest a known address.
	private bool
}

// read checks the parameters and chooses the pool. It refuses a caller who may create no guest.
func (h *Handler) read(ctx context.Context, c *rest.Call) (r *request, err error) {
	r = &request{Call: c, kind: model.VM, network: c.Args["network"], cores: c.Args.Int("cores", 1)}
	if err := h.choosePool(r); err != nil {
		return nil, err
	}
	if err := h.readImage(ctx, r); err != nil {
		return nil, err
	}
	if err := cmp.Or(r.readSizes(), r.readConfig()); err != nil {
		return nil, err
	}
	if r.keys, err = sshkeys.Clean(c.Args["ssh-public-keys"]); err != nil {
		return nil, rest.InvalidParam("ssh-public-keys", "%v", err)
	}
	if r.keys = strings.TrimSpace(r.keys); !hasKey(r.keys) {
		r.keys = ""
	}
	if err := r.checkLogin(); err != nil {
		return nil, err
	}
	r.send, err = c.Sender()
	return r, err
}

func (r *request) hasUserData() bool {
	custom, _ := pveconf.ParseCICustom(r.config["cicustom"]) // the create route reports an error
	return custom.User != ""
}

// checkLogin refuses login parameters that would have no effect in the guest.
func (r *request) checkLogin() error {
	const replaced = "custom user data replaces %s; omit it here, and put it in the snippet"
	user, hasUser := r.config["ciuser"]
	switch custom := r.hasUserData(); {
	case custom && r.keys != "":
		return rest.InvalidParam("ssh-public-keys", replaced, "the SSH key")
	case custom && r.Args["password"] != "":
		return rest.InvalidParam("password", replaced, "the password")
	case custom && user != "":
		return rest.InvalidParam("config", replaced, "ciuser")
	case !custom && hasUser && user == "":
		return rest.InvalidParam("config", "ciuser cannot be empty; name a user, or omit it for the default one")
	}
	return nil
}

func hasKey(text string) bool {
	return slices.ContainsFunc(strings.Split(text, "\n"), func(line string) bool {
		line = strings.TrimSpace(line)
		return line != "" && line[0] != '#'
	})
}

func (h *Handler) readImage(ctx context.Context, r *request) (err error) {
	name, typ := r.Args["image"], r.Args["type"]
	if typ == model.CT.Type() || typ == "" && storage.IsTemplate(name) {
		r.kind = model.CT
	}
	if !strings.Contains(name, "/") {
		r.image, err = h.launcher.FindImage(ctx, name, r.kind)
		return err
	}
	isDisk := storage.IsImport(name) || storage.IsMedia(name) && strings.HasSuffix(name, ".img")
	switch {
	case strings.Contains(name, ","):
		return rest.InvalidParam("image", "the name contains a comma; rename the file")
	case r.kind == model.CT && !storage.IsTemplate(name):
		return rest.InvalidParam("image", "%q is not a container template; use a name from 'sauh image list', or "+
			"STORAGE:vztmpl/FILE", name)
	case r.kind == model.VM && !isDisk:
		return rest.InvalidParam("image", "%q is not a cloud image; use a name from 'sauh image list', or "+
			"STORAGE:import/FILE. To install from an ISO image, use 'sauh vm create'", name)
	}
	r.volume = name
	return nil
}

func (r *request) readSizes() (err error) {
	r.disk, r.diskGiB = cmp.Or(r.Args["bus"], "virtio")+"0", vmDiskGiB
	r.memoryMiB = r.Args.Int("memory", vmMemoryMiB)
	if r.kind == model.CT {
		r.disk, r.diskGiB, r.memoryMiB = "rootfs", containerDiskGiB, r.Args.Int("memory", containerMemoryMiB)
		if r.Args.Has("bus") {
			return rest.InvalidParam("bus", "a container has no disk bus; omit it")
		}
	}
	if r.Args.Has("disk") {
		r.diskGiB, err = strconv.ParseFloat(r.Args["disk"], 64)
	}
	if err != nil || !(r.diskGiB >= minDiskGiB && r.diskGiB <= maxDiskGiB) {
		return rest.InvalidParam("disk", "the size must be from %v to %v GiB", minDiskGiB, maxDiskGiB)
	}
	return nil
}

// readConfig accepts only guest options, so that an entry cannot turn the creation into a restore.
func (r *request) readConfig() error {
	r.config = map[string]string{}
	// they would keep a failed launch from removing its guest
	postLaunchKeys := []string{"template", "lock", "protection"}
	replacementParams := map[string]string{
		r.disk: "storage and disk", "sshkeys": "ssh-public-keys", "cipassword": "password", "memory": "memory",
	}
	for i, entry := range r.Args.List("config") {
		key, value, ok := strings.Cut(entry, "=")
		switch {
		case !ok:
			return rest.InvalidParam("config", "entry %d is not of the form KEY=VALUE", i+1)
		case !pveconf.KeysOf(r.kind).Known(key):
			return rest.InvalidParam("config",
				"a %s has no option %q; use the keys of a guest's configuration, such as onboot or tags",
				r.kind.Noun(), key)
		case !pveconf.KeysOf(r.kind).Settable(key) || slices.Contains(postLaunchKeys, key):
			return rest.InvalidParam("config", "%q cannot be set when a %s is launched", key, r.kind.Noun())
		case replacementParams[key] != "":
			return rest.InvalidParam("config", "%s cannot be set this way; use the parameter %s",
				key, replacementParams[key])
		}
		r.config[key] = value
	}
	nic, given := r.config["net0"]
	if !given {
		return nil
	}
	if r.network != "" {
		return rest.InvalidParam("network", "net0 names the network too; use only one of them")
	}
	r.network = noNetwork
	for option := range strings.SplitSeq(nic, ",") {
		if bridge, ok := strings.CutPrefix(option, "bridge="); ok {
			r.network = bridge
		}
	}
	return nil
}

// credentials are how the caller logs in, besides the SSH keys.
type credentials struct {
	user, password string
	generated      bool
	// overSSH makes the SSH server accept the password.
	overSSH bool
}

// credentials generates a password if there are no keys, or if a VM may be reachable only by its console.
func (r *request) credentials() credentials {
	c := credentials{user: "root", password: r.Args["password"], overSSH: r.keys == ""}
	needed := c.overSSH
	if r.kind == model.VM {
		if r.hasUserData() {
			return credentials{}
		}
		c.user = cmp.Or(r.config["ciuser"], r.image.User, defaultUser)
		static := strings.Contains(r.config["ipconfig0"], "/")
		needed = needed || r.image.NoSSH || !r.private && !static
	}
	if needed && c.password == "" {
		// 100 bits, in characters that are easy to type on a console.
		c.password, c.generated = strings.ToLower(rand.Text()[:20]), true
	}
	return c
}

// createParams are the parameters of the ordinary create route, without the ID.
func (r *request) createParams(login credentials) url.Values {
	size := r.storage + ":" + strconv.FormatFloat(r.diskGiB, 'f', -1, 64)
	set := r.vmParams(size, login)
	if r.kind == model.CT {
		set = r.containerParams(size, login)
	}
	if r.network == noNetwork {
		set["net0"] = ""
	}
	if r.network == noNetwork && r.config["net0"] == "" {
		set["ipconfig0"] = ""
	}
	set["cores"], set["memory"] = strconv.FormatInt(r.cores, 10), strconv.FormatInt(r.memoryMiB, 10)
	set["pool"], set["start"] = r.pool, cmp.Or(r.Args["start"], "1")
	maps.Copy(set, r.config)
	params := url.Values{}
	for name, value := range set {
		if value != "" {
			params.Set(name, value)
		}
	}
	return params
}

func (r *request) vmParams(disk string, login credentials) map[string]string {
	disk += ",discard=on"
	if r.Args["bus"] != "sata" {
		disk += ",iothread=1"
	}
	if r.volume != "" {
		disk += ",import-from=" + r.volume
	}
	keys := r.keys
	if login.overSSH {
		keys = cloudinit.PasswordLogin
	}
	set := map[string]string{
		"name": r.Args["name"], "ostype": "l26", "agent": "1", "serial0": "socket", "scsihw": "virtio-scsi-single",
		r.disk: disk, "boot": "order=" + r.disk, "net0": "virtio,bridge=" + r.network, "ipconfig0": "ip=dhcp",
		"ciuser": login.user, "cipassword": login.password, "sshkeys": sshkeys.Encode(keys), "ciupgrade": "0",
	}
	isDrive := func(value string) bool { return strings.Contains(value, ":cloudinit") }
	if !slices.ContainsFunc(slices.Collect(maps.Values(r.config)), isDrive) {
		set["scsi9"] = r.storage + ":cloudinit" // cloud kernels have no IDE driver
	}
	return set
}

func (r *request) containerParams(disk string, login credentials) map[string]string {
	return map[string]string{
		// A catalog image needs no privilege beyond those on the root volume's storage.
		"ostemplate": cmp.Or(r.volume, r.storage+":"+storage.Template+"/catalog"),
		"hostname":   r.Args["name"], "rootfs": disk, "format": api.FormatAuto, "features": "nesting=1",
		"net0": "name=eth0,ip=dhcp,bridge=" + r.network, "password": login.password, "ssh-public-keys": r.keys,
	}
}
