// What is offered to the user who is signed in. The masters decide what is allowed.

/** Returns the answer of /v1/whoami with what follows from it. */
export function withPermissions(me) {
  const admin = me.role === "admin";
  const submits = admin || me.role === "user";
  const sentFor = (job) => job.submitted_by === me.name && me.submits_for.includes(job.user);
  const owns = (job) => admin || (submits && (job.user === me.name || sentFor(job)));
  const isReader = (job) => [me.name, "all"].some((name) => job.readers?.includes(name));
  return {
    ...me,
    admin,
    submits,
    owns,
    mayRead: (job) => owns(job) || (submits && (me.others !== "list" || isReader(job))),
    mayControl: (job) => owns(job) || (submits && me.others === "change"),
    mayManage: (host) => admin || me.hosts.includes(host.name),
  };
}
