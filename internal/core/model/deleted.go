package model

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
)

// DeletedKeys is the number of store keys that record the IDs of deleted guests.
const DeletedKeys = 4096

// DeletedKey is the store key that exists once a guest with this ID was deleted. IDs share keys, which bounds their
// number, so the key can also exist for an ID that was never used. Its value lists the IDs, separated by spaces.
func DeletedKey(id VMID) string { return "deleted/" + strconv.Itoa(int(id%DeletedKeys)) }

// WithDeleted returns the value of a [DeletedKey] with id in it.
func WithDeleted(value []byte, id VMID) []byte {
	if listed, _ := ListsDeleted(value, id); listed {
		return value
	}
	return bytes.TrimSpace([]byte(string(value) + " " + id.String()))
}

// ListsDeleted reports whether the value of a [DeletedKey] lists id, and whether it has the word "1", with which
// Sauh 0.2.0 and earlier recorded a deletion without its ID.
func ListsDeleted(value []byte, id VMID) (listed, unnamed bool) {
	words := strings.Fields(string(value))
	return slices.Contains(words, id.String()), slices.Contains(words, "1")
}
