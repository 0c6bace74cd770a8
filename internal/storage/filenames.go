package storage

import (
	"regexp"
	"strings"
)

// invalidUploadChars matches what the name of an uploaded file cannot contain. A slash stays, so that a path is
// refused.
var invalidUploadChars = regexp.MustCompile(`[^a-zA-Z0-9._+/-]`)

// UploadName returns the name under which an uploaded or downloaded file is stored. As in Proxmox VE, "_" replaces
// each special character, and a Windows directory is dropped.
func UploadName(name string) string {
	return invalidUploadChars.ReplaceAllString(name[strings.LastIndexByte(name, '\\')+1:], "_")
}

// inArchive matches the end of an archive's name in the path of a file inside it.
var inArchive = regexp.MustCompile(`(?i)\.ova/`)

// SplitArchive splits "/path/appliance.ova/disk.vmdk" into the archive and "/disk.vmdk". Any other path or volume ID
// is returned whole.
func SplitArchive(image string) (archive, member string) {
	if at := inArchive.FindStringIndex(image); at != nil {
		return image[:at[1]-1], image[at[1]-1:]
	}
	return image, ""
}

func hasExtension(name, ext string) bool { return strings.HasSuffix(strings.ToLower(name), ext) }

var templateExtension = regexp.MustCompile(`(?i)\.(tar(\.(gz|xz|zst))?|tgz)$`)

// TemplateFormat returns Proxmox VE's format name for the file name of a container template: tar, tgz, txz or tzst.
// It returns "" for any other name.
func TemplateFormat(name string) Format {
	return Format(strings.Replace(strings.ToLower(strings.TrimPrefix(templateExtension.FindString(name), ".")), "ar.",
		"", 1))
}
