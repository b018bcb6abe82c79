// Quantities as people read them.

export const number = (value) => String(value < 10 ? Number(value.toPrecision(2)) : Math.round(value));

export const cores = (millicores) => (millicores == null ? "" : number(millicores / 1000));

export function bytes(value) {
  if (value == null) return "";
  const power = Math.min(4, Math.floor(Math.log(Math.max(value, 1)) / Math.log(1024)));
  return number(value / 1024 ** power) + ["B", "K", "M", "G", "T"][power];
}

export function duration(ms) {
  const [size, unit] = [[86_400_000, "d"], [3_600_000, "h"], [60_000, "min"], [1000, "s"]].find(([size]) => ms >= size) ?? [1, "ms"];
  return `${size > 1000 ? Math.floor(ms / size) : number(ms / size)} ${unit}`;
}

export function age(time) {
  const ms = Date.now() - Date.parse(time);
  if (Math.abs(ms) < 1000) return "just now";
  const span = duration(Math.floor(Math.abs(ms) / 1000) * 1000);
  return ms > 0 ? `${span} ago` : `in ${span}`;
}

export const clock = (time) => new Date(time).toLocaleTimeString([], { hour12: false });

export const count = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;

// Without the default registry and the digest.
export const image = (name) => name.replace(/^docker\.io\/(library\/)?/, "").replace(/(:[^/@]+)@.*/, "$1");

// The time within which this share of the requests was answered. As Prometheus does, it takes a class to be evenly filled.
export function quantile(share, { requests, durations }, classes) {
  let rank = share * requests;
  for (const [index, end] of classes.entries()) {
    const [inside, start] = [durations[index] ?? 0, classes[index - 1] ?? 0];
    if (inside > 0 && rank <= inside) return start + ((end - start) * rank) / inside;
    rank -= inside;
  }
  return requests > 0 ? classes.at(-1) : null;
}
