// What is offered to the user who is signed in, apart from the `actions` that the masters send with a job or a host.

/** Returns the answer of /v1/whoami with what follows from it. */
export function withPermissions(me) {
  const admin = me.role === "admin";
  const submits = admin || me.role === "user";
  const sentFor = (job) => job.submitted_by === me.name && me.submits_for.includes(job.user);
  const owns = (job) => admin || (submits && (job.user === me.name || sentFor(job)));
  return {
    ...me,
    admin,
    submits,
    owns,
    mayRead: (job) => job.actions.includes("read"),
  };
}
