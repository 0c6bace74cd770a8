package vm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// noBridge is the value of --bridge that leaves a NIC out.
const noBridge = "none"

// applianceTarget says where the disks and NICs of an appliance go.
type applianceTarget struct {
	storage, format string
	bridges         []string // one for all NICs, or one for each
}

func vmImport(env guestEnv) *cobra.Command {
	var target applianceTarget
	cmd := &cobra.Command{
		Use: "import VMID APPLIANCE", Short: "Create a guest from an OVA or OVF appliance",
		Long: "APPLIANCE is a volume such as nas:import/appliance.ova, or a file on this node. The disks of an OVF\n" +
			"file must be beside it. The guest gets the appliance's CPUs, memory, firmware, disks and NICs;\n" +
			"the flags of 'sauh vm create' override them. Whatever is not imported is reported as a warning.",
		Example: "  sauh vm import 100 nas:import/appliance.ova --storage nas --dry-run\n" +
			"  sauh vm import 100 nas:import/router.ovf --storage nas --bridge vmbr0,vmbr1 --memory 2048 --start",
		Args: command.Args("VMID", "APPLIANCE"),
	}
	flags := cmd.Flags()
	flags.StringVar(&target.storage, "storage", "", "storage for the guest's disks (required)")
	flags.StringVar(&target.format, "format", "", "raw or qcow2 (default: as for any new disk on the storage)")
	flags.StringSliceVar(&target.bridges, "bridge", []string{"vmbr0"},
		"bridge for all NICs, or a list with one for each; none leaves a NIC out")
	dryRun := flags.Bool("dry-run", false, "show the guest's settings and the warnings, but create nothing")
	start := flags.Bool("start", false, "start the guest after creating it")
	node := flags.String("node", client.LocalNode, "node on which to create the guest")
	overrides := vmSettingFlags(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		id, err := model.ParseVMID(args[0])
		if err != nil {
			return err
		}
		if target.storage == "" {
			return command.UsageError(cmd, "%s needs --storage", cmd.CommandPath())
		}
		chosen, err := overrides.read()
		if err != nil {
			return err
		}
		meta, err := readAppliance(ctx, env.Env, c, *node, args[1])
		if err != nil {
			return err
		}
		target.fitFormat(ctx, env.Env, c, *node)
		params, err := target.params(meta)
		if err != nil {
			return command.UsageError(cmd, "%v", err)
		}
		for key, value := range params {
			params[key] = pveconf.WithDefaultDiscard(key, value)
		}
		maps.Copy(params, chosen)
		printImportWarnings(env.Stderr, meta, params)
		warnOfMissingBridges(ctx, env.Env, c, *node, target.bridges)
		if *dryRun {
			if err := target.check(ctx, c, *node, id); err != nil {
				return err
			}
			for _, key := range slices.Sorted(maps.Keys(params)) {
				env.Say("%s: %s", key, output.OneLine(params[key]))
			}
			return nil
		}
		request := api.CreateGuestRequest{VMID: id, Params: params, Start: *start}
		return explainUnknownKeys(env, cmd, createGuest(ctx, env, c, *node, request, "import", "imported"))
	})
	return cmd
}

// readAppliance returns the metadata of an appliance. It asks the node if the appliance is a volume. The API has no
// method for other files, so it parses those locally.
func readAppliance(
	ctx context.Context, env *command.Env, c *client.Client, node, appliance string,
) (api.ImportMetadata, error) {
	if name, _, found := strings.Cut(appliance, ":"); found && !strings.Contains(name, "/") {
		return c.ImportMetadata(ctx, node, appliance)
	}
	if !storage.IsAppliance(appliance) {
		return api.ImportMetadata{}, fmt.Errorf("%s is not an OVA or OVF file; for a disk image, "+
			"use 'sauh vm create' with import-from", appliance)
	}
	elsewhere, err := isRemoteNode(ctx, env, c, node)
	if err != nil {
		return api.ImportMetadata{}, err
	}
	if elsewhere {
		return api.ImportMetadata{}, fmt.Errorf("%s is a file on this host, not on the guest's node; "+
			"upload it with 'sauh storage upload', and import the volume", appliance)
	}
	path, err := filepath.Abs(appliance)
	if err != nil {
		return api.ImportMetadata{}, err
	}
	m, err := storage.ReadAppliance(ctx, path)
	if err != nil {
		return api.ImportMetadata{}, err
	}
	return api.NewImportMetadata(path, m), nil
}

// check returns an error if the guest ID is taken or the storage cannot hold disks, either of which would fail the
// import.
func (t applianceTarget) check(ctx context.Context, c *client.Client, node string, id model.VMID) error {
	if g, err := c.Guest(ctx, id); err == nil {
		return fmt.Errorf("guest %d already exists on node %s; choose another ID", id, g.Node)
	} else if !errors.Is(err, model.ErrNotFound) {
		return err
	}
	list, err := c.Storages(ctx, node)
	if err == nil && !slices.ContainsFunc(list, func(s api.StorageInfo) bool {
		return s.Storage == t.storage && strings.Contains(s.Content, "images")
	}) {
		return fmt.Errorf("the node has no storage %q for guest disks; run 'sauh storage list' to list them", t.storage)
	}
	return err
}

// fitFormat drops a format that the storage cannot hold. The node does that only for disks that are imported from an
// image.
func (t *applianceTarget) fitFormat(ctx context.Context, env *command.Env, c *client.Client, node string) {
	if t.format != "qcow2" && t.format != "vmdk" {
		return
	}
	list, _ := c.Storages(ctx, node) // on an error, creating the guest reports it
	i := slices.IndexFunc(list, func(s api.StorageInfo) bool { return s.Storage == t.storage })
	if i >= 0 && (t.format == "vmdk" || pveconf.StorageTypeOf(list[i].Type).Block()) {
		fmt.Fprintf(env.Stderr, "warning: storage %s does not support format %s; using its default format\n",
			t.storage, t.format)
		t.format = ""
	}
}

// warnOfMissingBridges prints nothing if the node's interfaces cannot be listed.
func warnOfMissingBridges(ctx context.Context, env *command.Env, c *client.Client, node string, bridges []string) {
	var links []struct{ Iface string }
	data, err := c.Call(ctx, http.MethodGet, "/nodes/"+url.PathEscape(node)+"/network",
		url.Values{"type": {"include_sdn"}})
	if err != nil || json.Unmarshal(data, &links) != nil {
		return
	}
	for _, bridge := range bridges {
		if bridge != noBridge && !slices.Contains(links, struct{ Iface string }{bridge}) {
			fmt.Fprintf(env.Stderr, "warning: the node has no bridge %q, so the guest cannot start there\n", bridge)
		}
	}
}

// params returns the parameters of the create request.
func (t applianceTarget) params(meta api.ImportMetadata) (map[string]string, error) {
	if len(t.bridges) != 1 && len(t.bridges) != len(meta.Net) {
		return nil, fmt.Errorf("the appliance has %s: give --bridge one name, or one for each NIC",
			output.Plural(len(meta.Net), "NIC"))
	}
	params := map[string]string{}
	for key, value := range meta.CreateArgs {
		params[key] = fmt.Sprint(value)
		if n, ok := value.(float64); ok {
			params[key] = strconv.FormatFloat(n, 'f', -1, 64)
		}
	}
	format := ""
	if t.format != "" {
		format = ",format=" + t.format
	}
	for key, disk := range meta.Disks {
		params[key] = t.storage + ":0,import-from=" + disk.VolID + format
		if key == "efidisk0" {
			params[key] = t.storage + ":1,efitype=4m" + format
		}
	}
	for key, size := range meta.EmptyDisks {
		params[key] = t.storage + ":" + strconv.FormatFloat(float64(size)/float64(units.GiB), 'f', -1, 64) + format
	}
	for n := range len(meta.Net) {
		key := "net" + strconv.Itoa(n)
		if bridge := t.bridges[n%len(t.bridges)]; bridge != noBridge {
			params[key] = meta.Net[key].Model + ",bridge=" + bridge
		}
	}
	return params, nil
}

func printImportWarnings(w io.Writer, meta api.ImportMetadata, params map[string]string) {
	for _, warning := range meta.Warnings {
		fmt.Fprintf(w, "warning: %s\n", output.OneLine(warning.Message))
	}
	for _, key := range slices.Sorted(maps.Keys(meta.Net)) {
		if params[key] == "" {
			fmt.Fprintf(w, "warning: NIC %s (%s) is left out\n", key, meta.Net[key].Model)
		}
	}
}
