package fsm

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"matriarch/internal/util/message"
)

// InitOptions describes how each group creates its first data directory. The options never change after the bootstrap,
// so that all Citus groups have the same encoding and sort order.
type InitOptions struct {
	InitDB   map[string]string `json:"initdb,omitempty"`    // InitDB has options of initdb, without the leading dashes.
	PostInit string            `json:"post_init,omitempty"` // PostInit is the path of a program that runs after initdb.
}

// InitDBOptionNames lists the options of initdb that an operator may choose.
var InitDBOptionNames = []string{
	"encoding", "locale", "lc-collate", "lc-ctype", "lc-messages", "lc-monetary", "lc-numeric", "lc-time",
	"locale-provider", "icu-locale", "builtin-locale", "text-search-config", SegmentSizeOption,
}

// SegmentSizeOption is the option of initdb that sets the size of a WAL segment in megabytes.
const SegmentSizeOption = "wal-segsize"

// Validate returns an error for an unsupported option. Only initdb can validate the names of locales and encodings.
func (o InitOptions) Validate() error {
	for _, name := range slices.Sorted(maps.Keys(o.InitDB)) {
		value := o.InitDB[name]
		switch n, _ := strconv.Atoi(value); {
		case !slices.Contains(InitDBOptionNames, name):
			return message.Errorf("initdb option %q is not supported:\nHINT: use %s",
				name, strings.Join(InitDBOptionNames, ", "))
		case value == "":
			return message.Errorf("initdb option %s needs a value:\nHINT: use %[1]s=VALUE", name)
		case name == SegmentSizeOption && (n < 1 || n > 1024 || n&(n-1) != 0):
			return message.Errorf("invalid initdb option %s=%s:\nHINT: use a power of two from 1 to 1024 (megabytes)",
				name, value)
		}
	}
	if o.PostInit != "" && !strings.HasPrefix(o.PostInit, "/") {
		return fmt.Errorf("post-init script %q must be an absolute path", o.PostInit)
	}
	return nil
}
