# Builds the stand-in extension and installs it where PG_CONFIG points.
#   make install [PG_CONFIG=/path/to/pg_config] [DESTDIR=/staging]
# If a real Citus is installed, this prints a notice and changes nothing.

MODULE_big = citus
OBJS = $(patsubst %.c,%.o,$(sort $(wildcard src/*.c)))
EXTENSION = citus
DATA_built = citus--13.2-1.sql
EXTRA_CLEAN = .built-for-*
PG_CPPFLAGS = -I$(shell $(PG_CONFIG) --includedir)
SHLIB_LINK = -L$(shell $(PG_CONFIG) --libdir) -lpq

PG_CONFIG ?= pg_config
# Bitcode for the JIT would need clang and gains nothing here.
override with_llvm := no
PGXS := $(shell $(PG_CONFIG) --pgxs)
CONTROL := $(DESTDIR)$(shell $(PG_CONFIG) --sharedir)/extension/citus.control
FOREIGN := $(shell test -e $(CONTROL) && ! grep -q 'Matriarch test stand-in' $(CONTROL) && echo yes)

ifeq ($(FOREIGN),yes)
.PHONY: all install uninstall clean
all install uninstall clean:
	@echo "citus-standin: $(CONTROL) belongs to a real Citus; nothing done"
else
include $(PGXS)

# Only changed files are replaced, and atomically, because running servers may be using them.
INSTALL_SHLIB = sh ./install.sh 755
INSTALL_DATA = sh ./install.sh 644

citus--13.2-1.sql: catalog.sql nodes.sql tables.sql moves.sql jobs.sql final.sql
	@awk 'FNR == 1 && NR > 1 { print "" } { print }' $^ > $@

# Objects of one PostgreSQL version must not end up in another's library.
BUILT_FOR := .built-for-$(MAJORVERSION)
# PGXS declares all targets as secondary, so a missing file alone would rebuild nothing.
ifeq ($(wildcard $(BUILT_FOR)),)
.PHONY: $(BUILT_FOR)
endif
$(OBJS): src/citus.h $(BUILT_FOR)
$(BUILT_FOR):
	@rm -f .built-for-* $(OBJS) citus.so
	@touch $@
endif
