// Package xattr converts between a file's extended attributes and the PAX records in which GNU tar stores them.
//
// Invariant: only user attributes, file capabilities and ACLs pass. The attributes that the node's kernel trusts, such
// as security labels and those of overlayfs, do not. Start reading with [FromRecords].
package xattr

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"os/user"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// The attributes in which the kernel keeps ACLs.
const (
	AccessACL  = "system.posix_acl_access"
	DefaultACL = "system.posix_acl_default"
)

const (
	recordPrefix  = "SCHILY.xattr."
	accessRecord  = "SCHILY.acl.access"
	defaultRecord = "SCHILY.acl.default"
)

// Kept reports whether archives contain the attribute.
func Kept(name string) bool {
	return name == "security.capability" || name == AccessACL || name == DefaultACL || strings.HasPrefix(name, "user.")
}

// Record returns the PAX record of an attribute that is [Kept].
func Record(name string, value []byte) (key, text string) {
	switch name {
	case AccessACL:
		return accessRecord, formatACL(value)
	case DefaultACL:
		return defaultRecord, formatACL(value)
	}
	return recordPrefix + strings.NewReplacer("%", "%25", "=", "%3D").Replace(name), string(value)
}

// FromRecords returns the attributes in the PAX records of a file. Errors: model.ErrInvalid for a malformed ACL.
func FromRecords(records map[string]string) (map[string][]byte, error) {
	all := map[string][]byte{}
	for key, value := range records {
		if name, ok := strings.CutPrefix(key, recordPrefix); ok && Kept(name) {
			all[strings.NewReplacer("%25", "%", "%3D", "=").Replace(name)] = []byte(value)
		}
	}
	for name, key := range map[string]string{AccessACL: accessRecord, DefaultACL: defaultRecord} {
		if records[key] == "" || all[name] != nil { // the binary form has no user names to resolve
			continue
		}
		acl, err := parseACL(records[key])
		if err != nil {
			return nil, err
		}
		all[name] = acl
	}
	return all, nil
}

// The kernel's format of an ACL (linux/posix_acl_xattr.h) is a version followed by sorted entries.
const (
	aclVersion   = 2
	aclEntrySize = 8
	noID         = math.MaxUint32

	tagOwner      = 0x01
	tagUser       = 0x02
	tagOwnerGroup = 0x04
	tagGroup      = 0x08
	tagMask       = 0x10
	tagOther      = 0x20
)

type aclEntry struct {
	Tag, Permissions uint16
	ID               uint32
}

func formatACL(acl []byte) string {
	kinds := map[uint16]string{
		tagOwner: "user", tagUser: "user", tagOwnerGroup: "group", tagGroup: "group", tagMask: "mask",
		tagOther: "other",
	}
	var text strings.Builder
	for data := range slices.Chunk(acl[min(4, len(acl)):], aclEntrySize) {
		var e aclEntry
		if _, err := binary.Decode(data, binary.LittleEndian, &e); err != nil {
			break // the kernel returns whole entries
		}
		id, permissions := "", []byte("rwx")
		if e.Tag == tagUser || e.Tag == tagGroup {
			id = strconv.FormatUint(uint64(e.ID), 10)
		}
		for i := range permissions {
			if e.Permissions&(4>>i) == 0 {
				permissions[i] = '-'
			}
		}
		fmt.Fprintf(&text, "%s:%s:%s\n", kinds[e.Tag], id, permissions)
	}
	return text.String()
}

func parseACL(text string) ([]byte, error) {
	var entries []aclEntry
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		for item := range strings.SplitSeq(line, ",") {
			if item = strings.TrimSpace(item); item == "" {
				continue
			}
			e, err := parseEntry(item)
			if err != nil {
				return nil, model.Errorf(model.ErrInvalid, "ACL entry %.100q: %v", item, err)
			}
			entries = append(entries, e)
		}
	}
	slices.SortFunc(entries, func(a, b aclEntry) int {
		return cmp.Or(cmp.Compare(a.Tag, b.Tag), cmp.Compare(a.ID, b.ID))
	})
	return binary.Append(binary.LittleEndian.AppendUint32(nil, aclVersion), binary.LittleEndian, entries)
}

// parseEntry reads KIND:NAME:PERMISSIONS. Some programs append the numeric ID as a fourth field.
func parseEntry(text string) (aclEntry, error) {
	fields := strings.Split(text, ":")
	tags := map[string]uint16{"user": tagOwner, "group": tagOwnerGroup, "mask": tagMask, "other": tagOther}
	e := aclEntry{Tag: tags[fields[0]], ID: noID}
	if len(fields) < 3 || len(fields) > 4 || e.Tag == 0 || strings.Trim(fields[2], "rwx-") != "" ||
		fields[1] != "" && e.Tag > tagOwnerGroup {
		return e, strconv.ErrSyntax
	}
	for i, letter := range "rwx" {
		if strings.ContainsRune(fields[2], letter) {
			e.Permissions |= 4 >> i
		}
	}
	if fields[1] == "" {
		return e, nil
	}
	name := fields[1]
	if len(fields) == 4 {
		name = fields[3]
	}
	var err error
	e.Tag <<= 1 // tagUser or tagGroup
	e.ID, err = resolve(name, e.Tag == tagGroup)
	return e, err
}

// resolve returns the ID behind a name. GNU tar writes the names of the machine on which it runs, even with
// --numeric-owner, so they are those of a node and not those of the container.
func resolve(name string, group bool) (uint32, error) {
	if strings.Trim(name, "0123456789") != "" {
		if g, err := user.LookupGroup(name); group && err == nil {
			name = g.Gid
		} else if u, err := user.Lookup(name); !group && err == nil {
			name = u.Uid
		} else {
			return 0, fmt.Errorf("this node has no user or group %.50q; create it with the ID that it had on the "+
				"original node", name)
		}
	}
	id, err := strconv.ParseUint(name, 10, 32)
	return uint32(id), err
}
