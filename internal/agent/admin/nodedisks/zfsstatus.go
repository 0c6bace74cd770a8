package nodedisks

import (
	"context"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// isFuse reports whether zpool rejected an option, as zfs-fuse does with those that OpenZFS added.
func isFuse(err error) bool { return err != nil && strings.Contains(err.Error(), "invalid option") }

// ZFSPools implements api.NodeDisks.
func (d *Disks) ZFSPools(ctx context.Context) ([]api.ZFSPool, error) {
	pools, _, err := d.listZFS(ctx)
	return pools, ignoreMissingProgram(err)
}

// listZFS also reports whether the node runs zfs-fuse, which rounds sizes to three digits.
func (d *Disks) listZFS(ctx context.Context) (pools []api.ZFSPool, fuse bool, err error) {
	const columns = "name,size,allocated,free,dedupratio,health"
	out, err := d.query(ctx, "zpool", "list", "-Hp", "-o", columns+",fragmentation")
	if fuse = isFuse(err); fuse {
		out, err = d.query(ctx, "zpool", "list", "-H", "-o", columns)
	}
	for line := range strings.Lines(out) {
		f := append(strings.Split(strings.TrimSpace(line), "\t"), "")
		if len(f) < 7 {
			continue // "no pools available"
		}
		pools = append(pools, api.ZFSPool{
			Name: f[0], Size: int64(number(f[1])), Alloc: int64(number(f[2])), Free: int64(number(f[3])),
			Dedup: number(f[4]), Health: f[5], Frag: int(number(f[6])),
		})
	}
	return pools, fuse, err
}

// number reads a figure of ZFS or LVM, such as 512, 7.94G, 3% or 1.00x. One that is unknown ("-") is 0.
func number(text string) float64 {
	digits := strings.TrimRight(text, "KMGTPEx%")
	value, _ := strconv.ParseFloat(digits, 64)
	if unit := text[len(digits):]; unit != "" {
		value *= math.Pow(1024, float64(strings.Index("KMGTPE", unit)+1))
	}
	return value
}

// ZFSStatus implements api.NodeDisks.
func (d *Disks) ZFSStatus(ctx context.Context, pool string) (api.ZFSStatus, error) {
	all, err := d.zfsStatuses(ctx)
	if err != nil {
		return api.ZFSStatus{}, err
	}
	if i := slices.IndexFunc(all, func(s api.ZFSStatus) bool { return s.Name == pool }); i >= 0 {
		return all[i], nil
	}
	return api.ZFSStatus{}, model.Errorf(model.ErrNotFound, "no such pool: ZFS pool %s does not exist on node %s",
		pool, d.Node) // clients match on these words
}

func (d *Disks) zfsStatuses(ctx context.Context) ([]api.ZFSStatus, error) {
	out, err := d.query(ctx, "zpool", "status", "-P")
	if isFuse(err) {
		out, err = d.query(ctx, "zpool", "status")
	}
	return parseStatuses(out), err
}

var statusField = regexp.MustCompile(`^ *([a-z]+): ?(.*)`)

// parseStatuses reads `zpool status`: fields "name: text", whose further lines start with a tab.
func parseStatuses(text string) []api.ZFSStatus {
	var pools []map[string][]string
	var key string
	for line := range strings.SplitSeq(text, "\n") {
		if m := statusField.FindStringSubmatch(line); m != nil {
			if key, line = m[1], m[2]; key == "pool" {
				pools = append(pools, map[string][]string{})
			}
		}
		if len(pools) > 0 && strings.TrimSpace(line) != "" {
			fields := pools[len(pools)-1]
			fields[key] = append(fields[key], strings.TrimPrefix(line, "\t"))
		}
	}
	var all []api.ZFSStatus
	for _, fields := range pools {
		get := func(key string) string { return strings.Join(strings.Fields(strings.Join(fields[key], " ")), " ") }
		rows := fields["config"]
		all = append(all, api.ZFSStatus{
			Name: get("pool"), State: get("state"), Status: get("status"), Action: get("action"),
			Scan: get("scan") + get("scrub"), Errors: get("errors"), Children: parseTree(rows[min(1, len(rows)):]),
		})
	}
	return all
}

// parseTree reads rows of the vdev table, in which children are indented below their parent.
func parseTree(rows []string) []api.ZFSDevice {
	indent := func(row string) int { return len(row) - len(strings.TrimLeft(row, " ")) }
	var devices []api.ZFSDevice
	for len(rows) > 0 {
		end := 1
		for end < len(rows) && indent(rows[end]) > indent(rows[0]) {
			end++
		}
		f := strings.Fields(rows[0])
		dev := api.ZFSDevice{Name: f[0], Children: parseTree(rows[1:end])}
		if f = f[1:]; len(f) > 0 {
			dev.State, f = f[0], f[1:]
		}
		if len(f) >= 3 && f[0][0] >= '0' && f[0][0] <= '9' { // a spare has no counters
			dev.Read, dev.Write, dev.Checksum = int64(number(f[0])), int64(number(f[1])), int64(number(f[2]))
			f = f[3:]
		}
		dev.Message = strings.Join(f, " ")
		if end == 1 {
			dev.Leaf = 1
			// zfs-fuse omits /dev/. A missing device is named by its number.
			if indent(rows[0]) > 0 && !strings.HasPrefix(dev.Name, "/") && !notADevice.MatchString(dev.Name) {
				dev.Name = "/dev/" + dev.Name
			}
		}
		devices, rows = append(devices, dev), rows[end:]
	}
	return devices
}

var notADevice = regexp.MustCompile(`^(\d+$|draid|indirect-)`)

// leaves returns the paths of the devices in a vdev tree.
func leaves(tree []api.ZFSDevice) []api.ZFSDevice {
	var devices []api.ZFSDevice
	for _, dev := range tree {
		if strings.HasPrefix(dev.Name, "/") {
			devices = append(devices, dev)
		}
		devices = append(devices, leaves(dev.Children)...)
	}
	return devices
}
