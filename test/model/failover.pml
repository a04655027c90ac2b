/*
 * This is a model of one group with three members. Spin checks that no acknowledged commit is lost in any order of the
 * steps at the end of this file. docs/internals/testing.md states the bounds and what the model omits.
 *
 * Raft is an ordered log, so a command changes the cluster state in one step. No step ever has to happen. A lost
 * message, a partition and a standby that is down are all steps that happen late or never.
 *
 * The model permits more than the code wherever the code applies a policy: a lease can be revoked at any time, any safe
 * candidate can win, and a primary can choose any synchronous set. It has no clocks.
 *
 * run.sh defines the bounds ELECTIONS (at most 4) and COMMITS, and the mutations, whose names begin with NO_. The
 * winner of the last election is checked, but not promoted.
 */

/* Members are numbered from 0 to 2, and a set of members is a bit mask. */
#define BIT(n)       (1 << (n))
#define HAS(mask, n) (((mask) >> (n)) & 1)
#define COUNT(mask)  (HAS(mask, 0) + HAS(mask, 1) + HAS(mask, 2))
#define MIN(a, b)    ((a) < (b) -> (a) : (b))

/*
 * Flushed WAL is a bit mask of records. The timeline of each epoch has the record of the promotion, and at most one
 * commit. Later records have higher bits, so comparing two masks as numbers is decide.compareWAL.
 */
#define PROMOTION(e)   BIT(2 * (e) - 2)
#define COMMIT(e)      BIT(2 * (e) - 1)
#define LINEAGE(w)     (1 + ((w) >= PROMOTION(2)) + ((w) >= PROMOTION(3)) + ((w) >= PROMOTION(4)))
#define CONTAINS(a, b) (((a) & (b)) == (b))
#define OLDEST(w)      ((w) & -(w))

/* An fsm.SyncSet is a number up to LAST_SET, and the empty set is 0. A list of sets is a bit mask of these numbers. */
#define SET(k, standbys)        (8 * (k) + (standbys))
#define K(set)                  ((set) / 8)
#define S(set)                  ((set) % 8)
#define LAST_SET                SET(2, 7)
#define SATISFIES(members, set) (COUNT((members) & S(set)) >= K(set))
#define COVERS(a, b)            (K(a) == 0 || K(a) <= K(b) && CONTAINS(S(a), S(b)))
#define MIX(a, b)               (K(a) == 0 || K(b) == 0 -> 0 : SET(MIN(K(a), K(b)), S(a) | S(b)))

/* These variables are fsm.Group. Member 0 starts as the primary of epoch 1, with two synchronous standbys. */
bool isLeaseValid = true;   /* The lease is held, and not revoked. */
byte epoch = 1;
byte holder = 0;            /* This is LastHolder, and also Lease.Holder unless the lease is free. */
byte lastPromoted = 0;      /* This is LastPromotion().Holder. */
byte predecessor = 0;       /* This is the holder of the promotion before that one. */
byte recorded = BIT(1);     /* These epochs have a timeline in Grants. */
int sets = BIT(SET(1, 6));  /* This is Sync.Sets. */
byte target = SET(1, 6);    /* This is Sync.Target(). */

/* These variables are on the members' disks. */
byte wal[3] = PROMOTION(1);
byte promisedAgainst[3];    /* These members have promised an epoch above that of this member's grant. */

/* These variables are in each member's memory. They can outlast the member's epoch, because its state may be stale. */
byte granted[3];            /* The member may still be promoted in this epoch. */
byte primary[3];            /* The server is the primary of this epoch. It is a standby if the value is 0. */
bool isFollowable[3];       /* Some version of the cluster state lets standbys follow this primary. */
byte waitsFor[3];           /* This is the weakest set with which a WAL sender may release a commit. */
byte flushedBy[3];          /* These standbys have flushed the commit for which the primary waits. */
byte barrier;               /* The holder has read this WAL position for the newest proposal. */

/* The Raft leader has these WAL positions from the current election. A member that has not answered has 0. */
byte answer[3];

/* The leader has proposed a GrantLease for these values, unless winnerLineage is 0. */
byte winner, winnerLineage;

/* A copy of the holder's host has won an election with this WAL, unless the value is 0. No election follows. */
byte electedCopy;

/* These variables describe the clients. */
byte commits;
byte acknowledged;

/* These variables have a meaning only within one step. */
hidden byte i, behind, present, cover, isAllowed;

/* The search prints each goal when it first reaches it. run.sh requires all of them, so a stuck model cannot pass. */
hidden byte isReached[8];

#define GOAL(number, message, condition) \
	if \
	:: !isReached[number] && (condition) -> isReached[number] = true; printf(message) \
	:: else \
	fi

/*
 * This is the property: the last lease holder has every acknowledged commit. It is checked after every step, so it also
 * covers a commit that a former primary acknowledges after the election.
 */
hidden byte commitLost;

inline checkCommits() {
	commitLost = !CONTAINS(wal[holder], acknowledged) || electedCopy && !CONTAINS(electedCopy, acknowledged);
	assert(!commitLost)
}

/* PostgreSQL */

#define IS_WAITING(p) (primary[p] && (wal[p] & ~acknowledged & COMMIT(primary[p])))

/* A primary acknowledges its commit as early as possible, which is the worst case. */
inline acknowledge(p) {
	if
	:: IS_WAITING(p) && SATISFIES(flushedBy[p], waitsFor[p]) ->
		acknowledged = acknowledged | COMMIT(primary[p]);
		GOAL(0, "reached a synchronous commit after a failover\n", p != 0 && K(waitsFor[p]) > 0);
		GOAL(1, "reached a commit under a revoked lease\n", !isLeaseValid)
	:: else
	fi
}

/* A client can write before the primary opens, by overriding the read-only default (design/elections.md#opening). */
inline writeCommit(p) {
	primary[p] && commits < COMMITS && !(wal[p] & COMMIT(primary[p])) ->
	commits++;
	wal[p] = wal[p] | COMMIT(primary[p]);
	acknowledge(p)
}

/* This is Facts.CanFollow. The standby's state may be stale, so the epoch of p need not be the current one. */
#define CAN_FOLLOW(m, p) (!primary[m] && isFollowable[p] && !HAS(promisedAgainst[p], m))

/* Standby m flushes the next record of primary p (rule R330). It forgets a grant of its own from an earlier epoch. */
inline stream(m, p) {
	CAN_FOLLOW(m, p) && CONTAINS(wal[p], wal[m]) && wal[m] != wal[p] ->
	granted[m] = (granted[m] < primary[p] -> 0 : granted[m]);
	wal[m] = wal[m] | OLDEST(wal[p] - wal[m]);
	flushedBy[p] = flushedBy[p] | (wal[m] & COMMIT(primary[p]) -> BIT(m) : 0);
	acknowledge(p)
}

/* A rewind or a clone discards diverged WAL (R310, R312). The agent first reads the newest state through the log. */
inline rewind(m) {
	primary[holder] == epoch && CAN_FOLLOW(m, holder) && !CONTAINS(wal[holder], wal[m]) ->
	granted[m] = (granted[m] < epoch -> 0 : granted[m]);
	wal[m] = wal[m] & wal[holder];
	GOAL(2, "reached a rewind\n", true)
}

/* The server crashes or is fenced, and starts again as a standby (R110, R112, R150). */
inline crash(m) {
	primary[m] || granted[m] ->
	granted[m] = 0;
	primary[m] = 0;
	isFollowable[m] = false
}

/* The lease: fsm/lease.go */

/*
 * This is Revoke with Early, Expire or Release. The holder can no longer change the set (checkLeaseHolder). The last
 * two commands normally follow a crash step, but the holder may keep running here, as if its clock were frozen.
 */
inline endLease() {
	isLeaseValid && epoch <= ELECTIONS ->
	isLeaseValid = false;
	target = 0;
	barrier = 0
}

/* This is appendSyncSet. A set that another one covers decides nothing (isCoveredBy), so the model omits it. */
inline appendSet(set) {
	target = set;
	cover = set;
	for (i : 0 .. LAST_SET) {
		if
		:: HAS(sets, i) && COVERS(set, i) -> sets = sets - BIT(i)
		:: HAS(sets, i) && !COVERS(set, i) && COVERS(i, set) -> cover = i
		:: else
		fi
	}
	sets = sets | BIT(cover)
}

/* Elections: internal/agent/recruit.go, and election.go and quorum.go in fsm/decide */

/*
 * This is Agent.Recruit. The leader keeps the answer even if the member crashes afterwards. A promise only forbids
 * steps, so a lost answer permits nothing that a lost request does not.
 *
 * The candidate of a switchover keeps primary_conninfo if the holder has stopped (Conf.MayKeepUpstream). Here, any
 * member does so, and then promises nothing against the holder. The mutation does not wait for the holder to stop.
 */
#ifdef NO_SHUTDOWN_CHECK
#define KEEPS_UPSTREAM(p) (p == holder)
#else
#define KEEPS_UPSTREAM(p) (p == holder && !primary[p] && !granted[p])
#endif

inline recruit(m) {
	!isLeaseValid && !winnerLineage && !electedCopy && !primary[m] && answer[m] != wal[m] ->
#ifndef NO_PROMISE
	for (i : 0 .. 2) {
		promisedAgainst[i] = promisedAgainst[i] | (KEEPS_UPSTREAM(i) -> 0 : BIT(m))
	}
#endif
#ifdef NO_HOLDER_PROMISE
	granted[m] = (granted[m] < epoch -> 0 : granted[m]);
#else
	granted[m] = 0; /* The promise also ends the member's own lease (Facts.HoldsValidLease). */
#endif
	answer[m] = wal[m]
}

/* These are Recruit.countsForQuorum and intersectsEveryQuorum. */
#define COUNTS(m)                (answer[m] && HAS(recorded, LINEAGE(answer[m])))
#define INTERSECTS(members, set) (K(set) > 0 && COUNT((members) & S(set)) >= COUNT(S(set)) - K(set) + 1)

/* This is GroupFacts.standsInForHolder. The holder's WAL at its election is what precedes its promotion. */
#define STANDS_IN(w) (epoch > 1 && w != holder && COUNTS(holder) && LINEAGE(answer[holder]) == epoch && \
	CONTAINS(answer[w], answer[holder] & (PROMOTION(epoch) - 1)))

/*
 * This is GroupFacts.hasAllCommits with CheckElectionQuorum, lastWriter and addLastPromoted, for candidate w. The
 * members in the mask "ignored" do not count. The result is in isAllowed.
 */
inline checkCandidate(w, ignored) {
	behind = 0;
	for (i : 0 .. 2) {
		behind = behind | (COUNTS(i) && answer[i] <= answer[w] && !HAS(ignored, i) -> BIT(i) : 0)
	}
	present = behind | (STANDS_IN(w) -> BIT(holder) : 0) | (HAS(behind, predecessor) -> BIT(lastPromoted) : 0);
	isAllowed = true;
	for (i : 0 .. LAST_SET) {
		isAllowed = isAllowed && (!HAS(sets, i) || INTERSECTS(present, i))
	}
	isAllowed = isAllowed || HAS(behind, holder) || HAS(behind, lastPromoted) && !HAS(sets, 0)
}

/* This is rule C400, for any safe candidate. Other commands can enter the log before the grant does. */
inline elect(w) {
	COUNTS(w) ->
	checkCandidate(w, 0);
	if
	:: isAllowed ->
		winner = w;
		winnerLineage = LINEAGE(answer[w]);
		for (i : 0 .. 2) {
			answer[i] = 0
		}
	:: else
	fi
}

/* This is GroupFacts.mayBeCopyOfHolder. The mutation trusts the copy as soon as one standby has answered too. */
#ifdef NO_COPY_CHECK
#define COPIES (answer[(holder + 1) % 3] || answer[(holder + 2) % 3] -> 0 : BIT(holder))
#else
#define COPIES BIT(holder)
#endif

/*
 * A copy of the holder's host answers with the given WAL before the lease has ended, and wins
 * (design/leases.md#a-rebooted-primary). The original promises nothing, and keeps running. If another member wins, the
 * copy's answer has had no effect.
 */
inline electCopy(copiedWAL) {
	!isLeaseValid && !winnerLineage && !electedCopy && !answer[holder] ->
	answer[holder] = copiedWAL;
	checkCandidate(holder, COPIES);
	if
	:: isAllowed && COUNTS(holder) ->
		electedCopy = answer[holder];
		GOAL(7, "reached the election of a copy while its original is primary\n", primary[holder] && acknowledged);
		for (i : 0 .. 2) {
			answer[i] = 0
		}
	:: else -> answer[holder] = 0
	fi
}

/* This is GrantLease.apply. A winner that has changed its timeline since its answer declines the grant (R192). */
inline grantLease(w, set) {
	winnerLineage && winner == w ->
	GOAL(3, "reached the election of the last primary\n", w == holder);
	GOAL(4, "reached the last election, after a commit\n", epoch == ELECTIONS && acknowledged);
	epoch++;
	isLeaseValid = true;
	holder = w;
#ifdef NO_OLDER_SETS
	sets = 0;
#endif
	appendSet(set);
	if
	:: LINEAGE(wal[w]) == winnerLineage && epoch <= ELECTIONS ->
		granted[w] = epoch;
		promisedAgainst[w] = 0;
		waitsFor[w] = set
	:: else
	fi;
	winner = 0;
	winnerLineage = 0
}

/* Promotion: internal/agent/promote.go */

/*
 * This is rule R200. The member may not know yet that its lease is revoked. With Promote.IsPrepared, it acknowledges no
 * commit until its next reload, which is the same as a later writeCommit.
 */
inline promote(m) {
	granted[m] ->
	GOAL(5, "reached two primaries at once\n", primary[0] || primary[1] || primary[2]);
	primary[m] = granted[m];
	granted[m] = 0;
	wal[m] = wal[m] | PROMOTION(primary[m])
}

/*
 * This is Promoted.apply, which needs no valid lease. See also recordInterruptedPromotion. Standbys do not
 * follow a promotion that is recorded after the revocation (Facts.CanFollow).
 */
inline recordPromotion() {
	LINEAGE(wal[holder]) == epoch && !HAS(recorded, epoch) ->
	recorded = recorded | BIT(epoch);
#ifdef NO_REVOKED_CHECK
	isFollowable[holder] = primary[holder] == epoch;
#else
	isFollowable[holder] = primary[holder] == epoch && isLeaseValid;
#endif
	predecessor = lastPromoted;
	lastPromoted = holder
}

/* Changes of the synchronous set: fsm/syncset.go and promoter.confirmSyncSet */

#define MAY_CHANGE_SET (isLeaseValid && HAS(recorded, epoch))

/* This checks that Group.NextSyncSetTowards needs no intermediate set. The result is in isAllowed. */
inline checkProposal(set) {
	cover = set;
	for (i : 0 .. LAST_SET) {
		cover = (HAS(sets, i) -> MIX(cover, i & ~BIT(holder)) : cover)
	}
	isAllowed = false;
	for (i : 0 .. LAST_SET) {
		isAllowed = isAllowed || (HAS(sets, i) || i == set) && COVERS(i, cover)
	}
}

/* This is SyncPropose and the reload. Each WAL sender reloads at its own time, so the old and new values mix. */
inline proposeSet(p, set) {
	MAY_CHANGE_SET && primary[p] == epoch && set != target ->
	checkProposal(set);
	if
	:: isAllowed ->
		appendSet(set);
		barrier = 0; /* ProposalIndex invalidates an earlier barrier. */
		waitsFor[p] = MIX(waitsFor[p], set);
		acknowledge(p)
	:: else
	fi
}

/* PassSyncBarrier waits until all WAL senders use the new set, and then reads the primary's LSN (R220). */
inline beginBarrier() {
	MAY_CHANGE_SET && primary[holder] == epoch && !barrier && sets != BIT(target) ->
	waitsFor[holder] = target;
	barrier = wal[holder]
}

#ifdef NO_BARRIER
#define PASSED(m) BIT(m)
#else
#define PASSED(m) (CONTAINS(wal[m], barrier) -> BIT(m) : 0)
#endif

/* This is SyncConfirm, once the new set has flushed that LSN. The command can arrive after the primary has crashed. */
inline confirmSet() {
	MAY_CHANGE_SET && barrier && SATISFIES(PASSED(0) | PASSED(1) | PASSED(2), target) ->
	GOAL(6, "reached a change of the set after a commit\n", epoch == 1 && acknowledged && K(target) == 2);
	sets = BIT(target);
	barrier = 0
}

/* Values that no later step reads are reset, so that they do not multiply the number of states. */
inline resetUnusedValues() {
	for (i : 0 .. 2) {
		promisedAgainst[i] = (primary[i] || granted[i] -> promisedAgainst[i] : 0);
		waitsFor[i] = (IS_WAITING(i) || (primary[i] || granted[i]) && commits < COMMITS -> waitsFor[i] : 0);
		flushedBy[i] = (IS_WAITING(i) -> flushedBy[i] : 0)
	}
	if
	:: epoch > ELECTIONS ->
		sets = 0;
		target = 0;
		recorded = 0;
		predecessor = 0;
		lastPromoted = 0
	:: else
	fi
}

/* The steps. Each is atomic, and is possible whenever the condition in its first line holds. */

#define STEP(action) d_step { action; resetUnusedValues(); checkCommits() }

/* A and B are the other two members. */
#define A ((self + 1) % 3)
#define B ((self + 2) % 3)

proctype member(byte self) {
	do
	:: STEP(writeCommit(self))
	:: STEP(stream(self, A))
	:: STEP(stream(self, B))
	:: STEP(rewind(self))
	:: STEP(crash(self))
	:: STEP(recruit(self))
	:: STEP(elect(self))
	:: STEP(promote(self))
	:: STEP(grantLease(self, 0))
	:: STEP(grantLease(self, SET(1, BIT(A))))
	:: STEP(grantLease(self, SET(1, BIT(B))))
	:: STEP(grantLease(self, SET(1, BIT(A) | BIT(B))))
	:: STEP(grantLease(self, SET(2, BIT(A) | BIT(B))))
	:: STEP(proposeSet(self, 0))
	:: STEP(proposeSet(self, SET(1, BIT(A))))
	:: STEP(proposeSet(self, SET(1, BIT(B))))
	:: STEP(proposeSet(self, SET(1, BIT(A) | BIT(B))))
	:: STEP(proposeSet(self, SET(2, BIT(A) | BIT(B))))
	od
}

init {
	atomic {
		primary[0] = 1;
		isFollowable[0] = true;
		waitsFor[0] = target;
		run member(0);
		run member(1);
		run member(2)
	}
	do
	:: STEP(endLease())
	:: STEP(electCopy(wal[holder]))
	:: STEP(electCopy(wal[holder] & ~COMMIT(epoch)))
	:: STEP(recordPromotion())
	:: STEP(beginBarrier())
	:: STEP(confirmSet())
	od
}
