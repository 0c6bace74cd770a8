package pveimport

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Guest is a guest of the old cluster, with what is known about its import so far.
type Guest struct {
	ID   model.VMID
	Node string // "" if unknown
	Kind model.GuestKind
	File []byte

	Problems []string
	Losses   []pveconf.Loss
	Notes    []string
	// Settings are those of Losses, the settings that the import leaves behind, that can be restored afterwards.
	// [Cluster.Annotate] sets them.
	Settings []Setting
	// Moves are its references with their new volumes, after [Mapping.Apply].
	Moves []Move
}

// Move is a reference of the old configuration and the volume that replaces it.
type Move struct {
	Reference
	To string
}

// Target is a storage of the new cluster.
type Target struct {
	// Block is set if its volumes are block devices, whose names have no directory and no extension.
	Block bool
	// Volumes are the IDs of its volumes.
	Volumes []string
}

// None is the value in [Mapping.Volumes] that leaves a volume out.
const None = "none"

// Mapping says where the volumes of the old cluster are now.
type Mapping struct {
	// Storages maps old storages to new ones. Any other storage keeps its name.
	Storages map[string]string
	// Volumes maps single volumes or paths, and takes precedence.
	Volumes map[string]string
	Targets map[string]Target
}

// Apply rewrites the files of the guests, and records collisions as their problems. It needs all guests of the old
// cluster, also those that are not imported now.
func (m Mapping) Apply(guests []*Guest) {
	attached := map[string]model.VMID{}
	for _, g := range guests {
		for _, r := range References(g.File) {
			if r.Kind == Disk {
				attached[r.Volume] = g.ID
			}
		}
	}
	for _, g := range guests {
		g.File = Rewrite(g.File, func(r Reference) string {
			if owner, ok := attached[r.Volume]; ok && owner != g.ID && r.Kind == Unused {
				g.addLoss(r.Place(), fmt.Sprintf("%s is a disk of guest %s", r.Volume, owner))
				return ""
			}
			to := m.target(g, r)
			if to == None {
				g.addLoss(r.Place(), r.Volume+" is left out as requested")
				return ""
			}
			g.Moves = append(g.Moves, Move{r, to})
			return to
		})
	}
	findCollisions(guests)
}

func (g *Guest) addLoss(what, why string) {
	g.Losses = append(g.Losses, pveconf.Loss{What: what, Why: why})
}

func addOnce(list *[]string, format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(*list, text) {
		*list = append(*list, text)
	}
}

func (m Mapping) target(g *Guest, r Reference) string {
	if to, ok := m.Volumes[r.Volume]; ok {
		return to
	}
	from, name, isVolume := strings.Cut(r.Volume, ":")
	to := cmp.Or(m.Storages[from], from)
	target, exists := m.Targets[to]
	switch {
	case r.Kind == Storage:
		return to
	case !isVolume || strings.HasPrefix(r.Volume, "/"):
		return r.Volume
	case !exists && !pveconf.IsSubvolume(r.Volume):
		return to + ":" + name
	case isSharedFile(name):
		stays := slices.Contains(m.Targets[from].Volumes, r.Volume) && !slices.Contains(target.Volumes, to+":"+name)
		if target.Block || stays {
			return r.Volume
		}
		return to + ":" + name
	}
	d := parseDisk(g.ID, from, name)
	if r.Kind == CloudInit { // a start creates it, under the guest's own ID
		d.owner = g.ID.String()
		return to + ":" + d.nameOn(target, "vm-"+d.owner+"-cloudinit")
	}
	found := d.find(to, target)
	if found != "" && !target.Block && path.Ext(found) != cmp.Or(d.ext, ".raw") {
		addOnce(&g.Notes, "%s is taken to be the converted copy of %s", found, r.Volume)
	}
	switch {
	case found != "":
		return found
	case d.ext == ".vmdk" && !target.Block: // the node says how to convert it
		return to + ":" + d.owner + "/" + d.stem + d.ext
	}
	return to + ":" + d.nameOn(target, d.stem)
}

// isSharedFile reports whether a volume's name is that of an ISO image, a snippet or an image to be imported.
func isSharedFile(name string) bool {
	dir, _, _ := strings.Cut(name, "/")
	return dir == "iso" || dir == "snippets" || dir == "import"
}

// disk is the name of a guest's volume, taken apart.
type disk struct {
	storage, name string // as they were
	owner         string // a guest ID
	stem          string // "vm-100-disk-0", without the base of a linked clone
	ext           string // "" for a block device
}

var (
	standardStem = regexp.MustCompile(`^(?:vm|base)-(\d+)-.`)
	notInStems   = regexp.MustCompile(`[^a-zA-Z0-9._-]`)
)

// parseDisk gives a volume with a free-form name, which Proxmox VE allows, the standard prefix.
func parseDisk(guest model.VMID, storage, name string) disk {
	d := disk{storage: storage, name: name, owner: guest.String(), stem: path.Base(name)}
	if ext := path.Ext(name); ext == ".raw" || ext == ".qcow2" || ext == ".vmdk" {
		d.stem, d.ext = strings.TrimSuffix(d.stem, ext), ext
	}
	d.stem = notInStems.ReplaceAllString(imageStem(d.stem), "_")
	if m := standardStem.FindStringSubmatch(d.stem); m != nil {
		d.owner = m[1]
	} else {
		d.stem = "vm-" + d.owner + "-" + d.stem
	}
	return d
}

// nameOn is the name of a copy that keeps the format where it can.
func (d disk) nameOn(t Target, stem string) string {
	switch {
	case t.Block:
		return stem
	case d.ext == ".qcow2":
		return d.owner + "/" + stem + ".qcow2"
	}
	return d.owner + "/" + stem + ".raw"
}

// uniqueStem distinguishes the copy from that of a volume of the same name on another storage.
func (d disk) uniqueStem() string { return d.stem + "-" + d.storage }

// find returns the ID of the volume or its copy on a storage, or "".
func (d disk) find(storage string, t Target) string {
	var names []string
	if subvolume := pveconf.IsSubvolume(":" + d.name); subvolume && t.Block || !subvolume && storage == d.storage {
		names = append(names, path.Base(d.name))
	}
	for _, stem := range []string{d.uniqueStem(), d.stem} {
		names = append(names, path.Base(d.nameOn(t, stem)), stem+".raw", stem+".qcow2")
	}
	for _, name := range names {
		i := slices.IndexFunc(t.Volumes, func(id string) bool {
			_, rest, _ := strings.Cut(id, ":")
			return path.Base(rest) == name && !isSharedFile(rest)
		})
		switch {
		case i < 0:
		case t.Block && pveconf.SameVolume(t.Volumes[i], storage+":"+d.name):
			return storage + ":" + d.name
		default:
			return t.Volumes[i]
		}
	}
	return ""
}

// CopyName returns the volume that a missing disk should be copied to. No other volume's copy has that name.
func (m Mapping) CopyName(id model.VMID, move Move) string {
	from, name, _ := strings.Cut(move.Volume, ":")
	to, _, _ := strings.Cut(move.To, ":")
	d := parseDisk(id, from, name)
	if from == to {
		return to + ":" + d.nameOn(m.Targets[to], d.stem)
	}
	return to + ":" + d.nameOn(m.Targets[to], d.uniqueStem())
}

// findCollisions finds different volumes that would become one, and disks that two guests would share.
func findCollisions(guests []*Guest) {
	type use struct {
		*Guest
		Move
	}
	uses := map[string][]use{}
	for _, g := range guests {
		for _, move := range g.Moves {
			storage, name, _ := strings.Cut(move.To, ":")
			if !isSharedFile(name) && !strings.HasPrefix(move.To, "/") {
				name = path.Base(name) // without the base of a linked clone
			}
			if move.Kind == Storage || move.Kind == CloudInit || move.Kind == Memory || move.Kind == Bind {
				continue
			}
			for _, other := range uses[storage+":"+name] {
				collide(g, move, other.Guest, other.Move)
				if other.Guest != g {
					collide(other.Guest, other.Move, g, move)
				}
			}
			if !slices.ContainsFunc(uses[storage+":"+name], func(u use) bool {
				return u.Guest == g && u.Volume == move.Volume && (u.Move.Kind == move.Kind || u.Move.Kind == Disk)
			}) {
				uses[storage+":"+name] = append(uses[storage+":"+name], use{g, move})
			}
		}
	}
}

// collide records what it means for g that two references have the same new volume.
func collide(g *Guest, mine Move, other *Guest, theirs Move) {
	of := ""
	if other != g {
		of = " of guest " + other.ID.String()
	}
	pair := []string{mine.Volume, theirs.Volume + of}
	if other == g {
		slices.Sort(pair)
	}
	same := pveconf.SameVolume(mine.Volume, theirs.Volume)
	apart := g.Node != "" && other.Node != "" && g.Node != other.Node
	switch {
	case same && apart && strings.HasPrefix(mine.Volume, "/"): // each node's own device or file
	case same && apart && mine.Kind == Snippet:
		addOnce(&g.Notes, "guest %s on %s also uses %s; if each node has its own version of that file, "+
			"import the guests separately, and map it with --volume OLD=NEW", other.ID, other.Node, mine.Volume)
	case same && other != g && mine.Kind == Disk && theirs.Kind == Disk:
		addOnce(&g.Problems, "%s is also a disk%s, and guests cannot share a disk; detach it from one of them in "+
			"Proxmox VE", mine.Volume, of)
	case same:
	case mine.Kind == Medium && theirs.Kind == Medium:
		addOnce(&g.Notes, "%s and %s both become %s", pair[0], pair[1], mine.To)
	case mine.Kind == Snippet:
		addOnce(&g.Problems, "%s and %s would both become %s; copy one of them under another name, and map it with "+
			"--volume OLD=NEW", pair[0], pair[1], mine.To)
	default:
		addOnce(&g.Problems, "%s and %s would both become %s; add the old storage to the name of each copy, as in %s, "+
			"or map them with --volume OLD=NEW", pair[0], pair[1], mine.To, example(g.ID, mine))
	}
}

func example(id model.VMID, move Move) string {
	from, name, _ := strings.Cut(move.Volume, ":")
	return parseDisk(id, from, name).uniqueStem() + path.Ext(move.To)
}
